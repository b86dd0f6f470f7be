package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/coordinator/store"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

const (
	jobsName = "scalejobs"
	// user has all jobs, as with a large array. That is the hardest case for the leader.
	user        = 1000
	nodesPerJob = 3
	jobPoll     = 2 * time.Second // as in fermata job run
	// mostKept is what jobs keep by default, and the checkpoint that has just been taken.
	mostKept = 2 + 1
	// rareHeartbeats lets nodes register only when a job begins. Heartbeats cost the same with any number of jobs,
	// but so much that their noise would hide the work for a few jobs.
	rareHeartbeats = "node_lease_ttl: 1h\n"
)

// jobsRow describes jobs that all start, poll, take automatic checkpoints, finish and are deleted.
type jobsRow struct {
	Nodes       int `json:"nodes"`
	Jobs        int `json:"jobs"`
	Checkpoints int `json:"checkpoints"` // of all jobs
	Troubles    int `json:"troubles"`    // calls and checkpoints that failed, missed checkpoints, late deletions
	MostKept    int `json:"most_kept"`   // checkpoints that one job has had in the repository at a time

	StartS   result.Sample `json:"start_s"`
	DeletedS result.Sample `json:"deleted_s"` // from the end of a job until its checkpoints are gone

	// The coordinator's processor time includes etcd. That of a job is what exceeds the idle site's.
	IdleCPUPercent float64 `json:"idle_cpu_percent"`
	CPUMSPerJob    float64 `json:"cpu_ms_per_job"`
	DoubtMSPerJob  float64 `json:"doubt_ms_per_job"` // from the difference between the idle site before and after
	PeakMiB        float64 `json:"peak_mib"`
}

func runJobs(ctx context.Context, o options, newSite func(i, nodes int) *site, stdout io.Writer) error {
	doc, err := result.New[jobsRow](ctx, jobsName)
	if err != nil {
		return err
	}
	for i, jobs := range o.jobs {
		b := &batch{site: newSite(i, o.nodes[len(o.nodes)-1]), options: o}
		b.settings = rareHeartbeats
		b.row = jobsRow{Nodes: b.site.nodes, Jobs: jobs}
		if err := b.with(ctx, func() error { return b.measure(ctx) }); err != nil {
			return fmt.Errorf("%d jobs: %w", jobs, err)
		}
		doc.Rows = append(doc.Rows, b.row)
	}
	first, last := doc.Rows[0], doc.Rows[len(doc.Rows)-1]
	doc.Goals = []result.Goal{
		result.AtMost(fmt.Sprintf("%d jobs: most checkpoints of one job", last.Jobs), mostKept, float64(last.MostKept)),
		result.AtMost(fmt.Sprintf("%d jobs: failed, missed or late", last.Jobs), 0, float64(last.Troubles)),
		// A leader that falls behind takes fewer checkpoints, and would seem to need less time.
		result.AtMost(fmt.Sprintf("checkpoints of each of %d jobs, over those of %d", first.Jobs, last.Jobs),
			1.1, float64(first.Checkpoints*last.Jobs)/float64(max(last.Checkpoints, 1)*first.Jobs)),
		result.AtMost(fmt.Sprintf("processor time for each job, over that with %d jobs", first.Jobs),
			1.3, last.CPUMSPerJob/max(first.CPUMSPerJob, 1)),
	}
	return doc.Print(stdout, o.json, jobsColumns)
}

var jobsColumns = []result.Column[jobsRow]{
	{Name: "NODES", Cell: func(r jobsRow) string { return strconv.Itoa(r.Nodes) }},
	{Name: "JOBS", Cell: func(r jobsRow) string { return strconv.Itoa(r.Jobs) }},
	{Name: "CHECKPOINTS", Cell: func(r jobsRow) string { return strconv.Itoa(r.Checkpoints) }},
	{Name: "TROUBLES", Cell: func(r jobsRow) string { return strconv.Itoa(r.Troubles) }},
	{Name: "MOST KEPT", Cell: func(r jobsRow) string { return strconv.Itoa(r.MostKept) }},
	{Name: "START s", Cell: func(r jobsRow) string { return r.StartS.String() }},
	{Name: "DELETED s", Cell: func(r jobsRow) string { return r.DeletedS.String() }},
	{Name: "CPU ms/JOB", Cell: func(r jobsRow) string { return fmt.Sprintf("%.0f", r.CPUMSPerJob) }},
	{Name: "IDLE CPU %", Cell: func(r jobsRow) string { return fmt.Sprintf("%.1f", r.IdleCPUPercent) }},
	{Name: "PEAK MiB", Cell: func(r jobsRow) string { return fmt.Sprintf("%.0f", r.PeakMiB) }},
}

// batch plays a batch system on a site.
type batch struct {
	*site
	options options

	mu  sync.Mutex
	row jobsRow // guarded by mu while jobs run
}

func (b *batch) record(change func(*jobsRow)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change(&b.row)
}

func (b *batch) measure(ctx context.Context) error {
	settle := b.options.interval / 4
	if err := wait.For(ctx, settle); err != nil { // the first registrations still have effects
		return err
	}
	before, err := b.idle(ctx)
	if err != nil {
		return err
	}
	jobs, begun := b.row.Jobs, time.Now()
	used, err := b.cpu(func() error {
		g, running := errgroup.WithContext(ctx)
		for i := range jobs {
			g.Go(func() error {
				if err := wait.For(running, b.options.interval*time.Duration(i)/time.Duration(jobs)); err != nil {
					return err
				}
				if err := b.runJob(running, i); err != nil {
					return fmt.Errorf("job %d: %w", i+1, err)
				}
				return nil
			})
		}
		if err := g.Wait(); err != nil {
			return err
		}
		return wait.For(ctx, settle) // the space of the last checkpoints is freed in the background
	})
	if err != nil {
		return err
	}
	took := time.Since(begun)
	after, err := b.idle(ctx)
	if err != nil {
		return err
	}
	idle := (before + after) / 2
	b.row.IdleCPUPercent = 100 * idle
	b.row.CPUMSPerJob = (result.Milliseconds(used) - idle*result.Milliseconds(took)) / float64(jobs)
	b.row.DoubtMSPerJob = math.Abs(after-before) / 2 * result.Milliseconds(took) / float64(jobs)
	b.note("%d jobs: %.0f ± %.0f ms for each", jobs, b.row.CPUMSPerJob, b.row.DoubtMSPerJob)
	b.row.PeakMiB, err = result.MemoryMiB(b.coordinator.Process.Pid, "VmHWM")
	return err
}

// idle returns the share of a processor that the coordinator uses without jobs.
func (b *batch) idle(ctx context.Context) (float64, error) {
	begun := time.Now()
	used, err := b.cpu(func() error { return wait.For(ctx, b.options.interval/2) })
	return used.Seconds() / time.Since(begun).Seconds(), err
}

// batchJob is one job with its connection to the coordinator.
type batchJob struct {
	*batch
	api.OperatorClient
	cluster string
	on      []agent
}

// runJob makes the calls of the prolog, the job script and the epilog.
func (b *batch) runJob(ctx context.Context, i int) (err error) {
	attempt := &api.Job{Uid: user, Id: strconv.Itoa(i + 1), Attempt: 1}
	j := batchJob{batch: b, cluster: store.JobCluster(user, attempt.GetId())}
	for k := range min(nodesPerJob, len(b.agents)) {
		a := b.agents[(i*nodesPerJob+k)%len(b.agents)]
		a.BeginJob(attempt)
		defer a.EndJob(attempt)
		j.on = append(j.on, a)
	}
	id, err := b.delegate(j.on[0].id, attempt)
	if err != nil {
		return err
	}
	conn, err := b.dialAs(id)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	j.OperatorClient = api.NewOperatorClient(conn)
	asked := time.Now()
	req := &api.BeginAttemptRequest{
		Key: attempt.GetId(), Fresh: true, Nodes: uint32(len(j.on)), Every: b.options.interval.String(),
		SpecYaml: fmt.Appendf(nil, "name: job\nguests: [{count: %d, prefix: g, memory: 16MiB, kernel: /k}]\n"+
			"placement: {anti_affinity: required}\n", len(j.on)),
	}
	err = j.call(ctx, func() error {
		_, err := follow(j.BeginAttempt(ctx, req))
		return err
	})
	if err != nil {
		return err
	}
	b.record(func(r *jobsRow) { r.StartS = append(r.StartS, time.Since(asked).Seconds()) })
	if err := j.work(ctx); err != nil {
		return err
	}
	return j.finish(ctx)
}

// call repeats a call while the coordinator is unavailable, as a job does. That counts as a trouble.
func (j batchJob) call(ctx context.Context, do func() error) error {
	asked, counted := time.Now(), false
	return wait.Until(ctx, jobPoll, func() (bool, error) {
		err := do()
		passing := []fault.Class{fault.Unavailable, fault.Unknown, fault.Deadline, fault.Busy}
		if !slices.Contains(passing, fault.ClassOf(err)) || time.Since(asked) > budget {
			return true, err
		}
		if !counted {
			counted = true
			j.note("%s: %v", j.cluster, err)
			j.record(func(r *jobsRow) { r.Troubles++ })
		}
		return false, nil
	})
}

// delegate returns the certificate of a job, which its first node signs.
func (b *batch) delegate(node *identity.Identity, attempt *api.Job) (*identity.Identity, error) {
	certificate, err := node.Delegate(user, attempt.GetId())
	path := b.path("job" + attempt.GetId())
	if err := errors.Join(err, os.WriteFile(path, certificate, 0o400)); err != nil {
		return nil, err
	}
	return identity.Load(path, path, node.Files().CA)
}

// work polls the cluster while its guests change their memory, and watches its checkpoints.
func (j batchJob) work(ctx context.Context) error {
	var seen *api.ScheduleStatus
	begun := time.Now()
	return wait.Until(ctx, min(jobPoll, j.options.interval/2), func() (bool, error) {
		var c *api.Cluster
		err := j.call(ctx, func() (err error) {
			c, err = j.GetCluster(ctx, &api.GetClusterRequest{Name: j.cluster})
			return err
		})
		if err != nil {
			return false, err
		}
		now := c.GetSchedule()
		if now.GetReason() != "" && now.GetReason() != seen.GetReason() {
			j.note("%s: %s", j.cluster, now.GetReason())
			j.record(func(r *jobsRow) { r.Troubles++ })
		}
		if now.GetLastUnixNs() != seen.GetLastUnixNs() {
			j.changeMemory()
			var kept int
			kept, err = j.kept(ctx)
			j.record(func(r *jobsRow) { r.Checkpoints, r.MostKept = r.Checkpoints+1, max(r.MostKept, kept) })
		}
		seen = now
		return time.Since(begun) > j.options.lasts, err
	})
}

// changeMemory gives each guest a page that no checkpoint has, so that each deletion has something to free.
func (j batchJob) changeMemory() {
	for _, a := range j.on {
		for _, g := range a.Running(j.cluster) {
			a.Write(j.cluster, g, 0, binary.BigEndian.AppendUint64(nil, uint64(time.Now().UnixNano())))
		}
	}
}

// kept returns the number of the job's checkpoints. It does not ask the coordinator, whose work is being measured.
func (j batchJob) kept(ctx context.Context) (int, error) {
	entries, err := j.repository.Checkpoints(ctx, j.cluster)
	return len(entries), err
}

// finish ends the job with success, and waits until its checkpoints are deleted.
func (j batchJob) finish(ctx context.Context) error {
	asked := time.Now()
	err := j.call(ctx, func() error {
		_, err := j.EndAttempt(ctx, &api.EndAttemptRequest{Finished: true})
		return err
	})
	if err != nil {
		return err
	}
	err = labrun.Poll(ctx, budget, "its checkpoints to be deleted", func() (bool, error) {
		kept, err := j.kept(ctx)
		return kept == 0, err
	})
	j.record(func(r *jobsRow) { r.DeletedS = append(r.DeletedS, time.Since(asked).Seconds()) })
	return err
}
