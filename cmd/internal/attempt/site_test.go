package attempt_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"sync"
	"testing"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/remote"
	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/store"
	"fermata/coordinator/store/memstore"
	"fermata/imageio/repository"
	"fermata/internal/machinetest"
	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/identity"
	"fermata/protocol/wait/waittest"
)

const (
	patience = 3 * time.Minute
	uid      = 1000
	key      = "sim"
	specText = "name: any\ndefaults: {memory: 16MiB, kernel: /boot/vmlinuz}\nguests: [{name: g1}, {name: g2}]\n"
)

var (
	cluster = store.JobCluster(uid, key)
	guests  = []string{"g1", "g2"}
)

// site is a coordinator that can be replaced, and three fake nodes. The test plays the batch system.
// experiments/slurm does the same with Slurm and QEMU.
type site struct {
	t        *testing.T
	dir      string
	config   coordinator.Config
	stop     func() // stops the coordinator
	nodes    []*node
	attempts uint64
}

type node struct {
	*coordinatortest.Agent
	id *identity.Identity
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newSite(t *testing.T) *site {
	dir := machinetest.MemoryDir(t)
	s, repo, address := &site{t: t, dir: dir}, repository.Config{Dir: filepath.Join(dir, "repository")}, "unix:"+filepath.Join(dir, "c")
	_, err := repository.Create(t.Context(), repo)
	must(t, errors.Join(err, identity.CreateCA(filepath.Join(dir, "ca"), 0)))
	packDirs, _ := filepath.Glob(filepath.Join(repo.Dir, "packs", "??")) // listing them would take most of the time
	for _, d := range packDirs {
		must(t, os.Remove(d))
	}
	state := memstore.New(memstore.Config{})
	s.config = coordinator.Config{
		Listen: []string{address}, Identity: s.issue(identity.RoleCoordinator, "c"), Repository: repo, ShutdownGrace: time.Millisecond,
		State: &coordinator.State{Store: state, Elector: coordinatortest.Candidate{Election: coordinatortest.NewElection(state), Address: address}},
		// No node hangs here, but on a busy machine a TLS handshake can take longer than the default.
		Timeouts: coordinator.Timeouts{Status: patience},
	}
	s.startCoordinator()
	for _, name := range []string{"n1", "n2", "n3"} {
		n := &node{id: s.issue(identity.RoleAgent, name)}
		n.Agent, err = coordinatortest.New(t.Context(), coordinatortest.Config{
			Name: name, Repository: repo, MemoryBytes: 64 << 20, Coordinators: []string{address}, Identity: n.id,
		})
		must(t, err)
		s.background(n.Run)
		s.nodes = append(s.nodes, n)
	}
	t.Cleanup(func() {
		for _, n := range s.nodes {
			for _, text := range n.Broken() {
				t.Errorf("the coordinator broke a promise: %s", text)
			}
		}
	})
	return s
}

func (s *site) issue(role identity.Role, name string) *identity.Identity {
	f, err := identity.Issue(filepath.Join(s.dir, "ca"), identity.Request{Role: role, Name: name}, filepath.Join(s.dir, name))
	must(s.t, err)
	id, err := identity.Load(f.Cert, f.Key, f.CA)
	must(s.t, err)
	return id
}

// background runs f until stop is called or the test ends.
func (s *site) background(f func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- f(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		defer time.AfterFunc(patience/4, func() { _ = pprof.Lookup("goroutine").WriteTo(s.t.Output(), 1) }).Stop() // shows what hangs
		if err := <-done; err != nil && !errors.Is(err, context.Canceled) {
			s.t.Error(err)
		}
	})
	s.t.Cleanup(stop)
	return stop
}

func (s *site) startCoordinator() {
	c, err := coordinator.New(s.config)
	must(s.t, err)
	s.stop = s.background(c.Run)
}

func (s *site) await(what string, cond func() bool) {
	s.t.Helper()
	waittest.Until(s.t, patience, what, cond)
}

// epochs returns the incarnations of the cluster that have running guests.
func (s *site) epochs() map[uint64]bool {
	epochs := map[uint64]bool{}
	for _, n := range s.nodes {
		if len(n.Running(cluster)) > 0 {
			epochs[n.Epoch(cluster)] = true
		}
	}
	return epochs
}

// setWork lets all guests do their work up to step n. They count at the beginning of their memory.
func (s *site) setWork(n uint64) {
	for _, node := range s.nodes {
		for _, g := range node.Running(cluster) {
			node.Write(cluster, g, 0, binary.BigEndian.AppendUint64([]byte("work"), n))
		}
	}
}

// work returns the step of each running guest.
func (s *site) work() (steps []uint64) {
	for _, node := range s.nodes {
		for _, g := range node.Running(cluster) {
			var n uint64
			if count, ok := bytes.CutPrefix(node.Memory(cluster, g), []byte("work")); ok {
				n = binary.BigEndian.Uint64(count)
			}
			steps = append(steps, n)
		}
	}
	return steps
}

// job is one attempt of a job.
type job struct {
	*api.Job
	site     *site
	nodes    []*node
	target   remote.Target
	patience time.Duration
	warnings chan attempt.Warning
	kill     func()        // like SIGKILL: it says nothing more to the coordinator
	done     chan struct{} // closed when result and err are set
	result   attempt.Result
	err      error

	mu      sync.Mutex
	end     time.Time // guarded by mu
	asked   bool      // for end; guarded by mu
	killed  bool      // guarded by mu
	notices string    // guarded by mu
}

// admit does what the prolog and the anchors do.
func (s *site) admit(user uint32, id string, nodes ...*node) *job {
	s.attempts++
	j := &job{Job: &api.Job{Uid: user, Id: id, Attempt: s.attempts}, site: s, nodes: nodes, patience: patience, warnings: make(chan attempt.Warning, 1), done: make(chan struct{})}
	for _, n := range nodes {
		n.BeginJob(j.Job)
	}
	certificate, err := nodes[0].id.Delegate(user, id)
	path := filepath.Join(s.dir, fmt.Sprint("job", j.Attempt))
	must(s.t, errors.Join(err, os.WriteFile(path, certificate, 0o400)))
	j.target = remote.Target{Addresses: s.config.Listen, Files: identity.Files{Cert: path, Key: path, CA: nodes[0].id.Files().CA}}
	return j
}

// launch runs the job's script.
func (j *job) launch(fresh bool) *job {
	stop := j.site.background(func(ctx context.Context) error {
		defer close(j.done)
		j.result, j.err = attempt.Run(ctx, attempt.Config{
			Dial: j.dial, End: j.askEnd, Warnings: j.warnings, Margin: patience, Patience: j.patience, Poll: 20 * time.Millisecond,
			Request: &api.BeginAttemptRequest{Key: key, SpecYaml: []byte(specText), Nodes: uint32(len(j.nodes)), Every: "never", Fresh: fresh},
			Console: io.Discard, Notice: j.notice,
		})
		return nil
	})
	j.kill = func() {
		j.locked(func() { j.killed = true })
		stop()
	}
	j.site.t.Cleanup(j.kill)
	return j
}

func (j *job) locked(f func()) {
	j.mu.Lock()
	defer j.mu.Unlock()
	f()
}

func (j *job) dial(ctx context.Context) (_ attempt.Conn, err error) {
	j.locked(func() {
		if j.killed {
			err = net.ErrClosed
		}
	})
	if err != nil {
		return nil, err
	}
	return remote.Dial(ctx, j.target)
}

func (j *job) askEnd(context.Context) (end time.Time, _ error) {
	j.locked(func() { end, j.asked = j.end, true })
	return end, nil
}

func (j *job) notice(format string, args ...any) {
	j.site.t.Logf("attempt %d: %s", j.Attempt, fmt.Sprintf(format, args...))
	j.locked(func() { j.notices += "\n" + fmt.Sprintf(format, args...) })
}

// said reports whether a notice has begun with prefix.
func (j *job) said(prefix string) (yes bool) {
	j.locked(func() { yes = strings.Contains(j.notices, "\n"+prefix) })
	return yes
}

func (j *job) ended() bool {
	select {
	case <-j.done:
		return true
	default:
		return false
	}
}

// running waits until the job's guests run, and the job has asked for its time limit.
func (j *job) running() *job {
	j.site.t.Helper()
	j.site.await("the guests run", func() (asked bool) {
		j.locked(func() { asked = j.asked })
		return asked || j.ended()
	})
	if j.ended() {
		j.site.t.Fatalf("attempt %d has ended early: %+v, %v", j.Attempt, j.result, j.err)
	}
	return j
}

func (j *job) wait() (attempt.Result, error) {
	j.site.t.Helper()
	j.site.await("the attempt ends", j.ended)
	return j.result, j.err
}

// epilog does what the epilog does on these nodes.
func (j *job) epilog(nodes ...*node) {
	for _, n := range nodes {
		n.EndJob(j.Job)
	}
}

// call makes calls with the job's certificate.
func (j *job) call(calls func(context.Context, api.OperatorClient) error) error {
	ctx, cancel := context.WithTimeout(j.site.t.Context(), patience)
	defer cancel()
	conn, err := remote.Dial(ctx, j.target)
	if err != nil {
		return err
	}
	return cmp.Or(calls(ctx, conn), conn.Close())
}

func (j *job) checkpoint() error {
	_, err := j.takeCheckpoint()
	return err
}

func (j *job) takeCheckpoint() (id string, err error) {
	err = j.call(func(ctx context.Context, c api.OperatorClient) error {
		events, err := c.TakeCheckpoint(ctx, &api.CheckpointRequest{Cluster: cluster})
		if err != nil {
			return err
		}
		result, err := client.Result(events, nil)
		id = result.GetCheckpoint().GetId()
		return err
	})
	return id, err
}
