// Package attempt leads one attempt of a batch job, from inside the job. It brings the job's cluster up, copies the
// consoles of its guests, and takes a last checkpoint before the job has to leave its nodes. It knows no batch
// system: the caller says when the job ends, passes warnings on, and requeues the job.
package attempt

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/retryable"
	"fermata/coordinator/record"
	"fermata/coordinator/status"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// Conn is a connection to the leading coordinator, with the job's certificate.
type Conn interface {
	api.OperatorClient
	io.Closer
}

// Warning is something that the batch system tells a job.
type Warning int

// The warnings.
const (
	Terminate Warning = iota // the job is being preempted, requeued or cancelled
	Walltime                 // its time is nearly over
	Lost                     // its processes on the nodes have ended, and probably its guests too
	Continued                // it was suspended, so its end may have moved

	unsaved // not from the batch system; see Unsaved
)

// Config holds what Run needs. All fields but Requeued, Work, WorksIn and Show are required.
type Config struct {
	Dial     func(context.Context) (Conn, error)
	Request  *api.BeginAttemptRequest
	End      func(context.Context) (time.Time, error) // returns when the job's time is over; zero: never
	Warnings <-chan Warning
	Requeued bool // the batch system says that this is not the job's first attempt

	Margin   time.Duration // the last checkpoint is to be durable so long before the end
	Stay     bool          // at the end of its time, the job only takes a checkpoint, and runs on
	Patience time.Duration // how long to try again if the cluster cannot be brought up, or saved before an unknown end
	Poll     time.Duration // between two looks at the cluster, and between two tries of a call

	// Work leads a command in the guest WorksIn to its end, which is that of the job. It must be able to continue in a
	// later attempt after its context has ended.
	Work    func(ctx context.Context, cluster string) (status int, err error)
	WorksIn string
	// Show lets the user see the work so far. It is called after each checkpoint, and before the last one. A call may
	// begin before the previous one has returned.
	Show func(context.Context)
	// Began, if set, is called once the guests run, from a checkpoint or not. Its error ends the attempt.
	Began func(restarted bool) error
	// Missed, if set, is called once if the output of a job without Work has a gap, by any goroutine.
	Missed func(gap error)
	// Recall and Note, if set, carry the Progress of a job without Work from one attempt to the next. Recall is called
	// after Began, unless the guests have booted. Note is called by any goroutine, but never during a write to Console.
	// It must first make sure that what has been written there outlasts a crash.
	Recall func() Earlier
	Note   func(Progress) error

	// Hurry, if set, is called before a last checkpoint. From then on, Console, Notice and Work must not block for long,
	// unless the job stays and calls over.
	Hurry func() (over func())

	Console    io.Writer                        // gets whole lines
	RawConsole bool                             // keep the escape sequences in them
	Notice     func(format string, args ...any) // tells the user what happens; any goroutine may call it
}

// Outcome says how an attempt has ended.
type Outcome int

// The outcomes.
const (
	Finished Outcome = iota // the guests have ended their work
	Paused                  // the job can go on in another attempt
	Stuck                   // likewise, but this attempt has used its time and has saved none of its work
)

// Result is the end of an attempt.
type Result struct {
	Outcome Outcome
	Status  int // of guests that have finished
	// Interrupted reports whether the batch system has ended the attempt. It then decides whether the job goes on.
	Interrupted bool
	// Evicted reports whether the attempt has ended because one of its nodes leaves.
	Evicted bool
	// Cramped reports whether the guests have not run because the nodes are too small for what was saved.
	Cramped bool
}

const (
	// callBudget bounds a call that only reads, and the end of an attempt.
	callBudget = 15 * time.Second
	// lookBudget bounds a look before the job leaves. An older coordinator waits for a node that hangs, by default 3 s.
	lookBudget = 5 * time.Second
	// askEndEvery is the pause between two questions for the end of the job, which an administrator may move.
	askEndEvery = time.Minute
	// askEndSoon replaces that pause, in polls, after the first question without an answer.
	askEndSoon = 5
	// hurriedTries bounds the tries of a last checkpoint when the job is being terminated.
	hurriedTries = 3
)

// Run leads an attempt until it ends. It then has its guests stopped, as far as a coordinator answers.
//
// On error the job has failed, and another attempt would not help.
func Run(ctx context.Context, cfg Config) (result Result, err error) {
	a := &attempt{Config: cfg}
	defer func() { a.leave(ctx, err == nil && result.Outcome == Finished && result.Status == 0) }()
	if up, err := a.begin(ctx); !up {
		return Result{Outcome: Paused, Interrupted: a.interrupted, Cramped: a.cramped}, err
	}
	watching, stop := context.WithCancel(ctx)
	w := newWatcher(cfg, a.cluster)
	w.recall(a.restarted, a.firstEpoch)
	stopNoting := w.keepNoting(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { w.run(watching) })
	result, err = a.follow(ctx, w)
	stop()
	watcher.Wait()
	if err == nil && a.Work == nil {
		result, err = a.judgeOutput(ctx, w, result)
	}
	if err != nil || result.Outcome != Paused || a.Work != nil || a.fate == abandoned {
		w.writeBegunLines()
	}
	return result, cmp.Or(err, stopNoting())
}

// attempt is the state of Run. One goroutine uses it.
type attempt struct {
	Config
	cluster     string
	firstEpoch  uint64    // after the checkpoint that it continues, and not after its start; 0: unknown
	restarted   bool      // the guests have not booted
	begun       time.Time // when the guests began to run
	interrupted bool      // before that
	cramped     bool      // the latest try to bring them up has found the nodes too small

	end   time.Time     // of the job's time; zero: unknown, or none
	cost  time.Duration // of the next checkpoint, by the cost model
	first *api.Cluster  // as it was seen first
	saved bool          // the cluster has a checkpoint of this attempt

	leaving bool   // by the latest look, the guests are being taken off their nodes, or have been
	fate    fate   // of the guests, when the job leaves
	latest  uint64 // epoch in which their latest incarnation began, as far as it is known

	terminated time.Time // when the job was told to terminate, or learnt of its eviction
	overdue    bool      // it has used up its time for the consoles; see untilLeaving

	waitsWith string // the checkpoint with which the coordinator has taken the cluster off a node that leaves

	askAgain   time.Time // for the end
	unanswered bool      // the latest question for the end has failed
	trouble    string    // with automatic checkpoints, as last reported to the user
	exposed    bool      // the user has been told that the cluster is unprotected
}

// call makes one call on a connection of its own, so that it finds the present leader.
func (a *attempt) call(ctx context.Context, do func(Conn) error) error {
	conn, err := a.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close() // the call has ended
	return do(conn)
}

// await awaits an operation on a connection of its own, and tells the user of its progress.
func (a *attempt) await(ctx context.Context, on func(Conn) remote.Operation) (result *api.Event, err error) {
	err = a.call(ctx, func(conn Conn) (err error) {
		said := time.Now()
		result, err = on(conn).Await(ctx, func(e *api.Event) {
			if e.GetStep() == api.StepJob {
				a.Notice("%s", e.GetText())
			}
			if e.GetTotalBytes() > 0 && time.Since(said) > 5*time.Second {
				said = time.Now()
				a.Notice("%s on node %s: %d of %d MiB", e.Step, e.Node, e.DoneBytes>>20, e.TotalBytes>>20)
			}
		})
		return err
	})
	return result, err
}

// begin brings the cluster up. If it returns neither true nor an error, the job may try again later.
func (a *attempt) begin(ctx context.Context) (up bool, err error) {
	trying, interrupt := context.WithCancel(ctx)
	defer interrupt()
	ended := make(chan error, 1)
	go func() { ended <- a.bringUp(trying) }()
	for {
		select {
		case w := <-a.Warnings:
			if w != Continued {
				interrupt()
				<-ended
				a.Notice("the job was interrupted before its guests ran")
				a.interrupted = w != Walltime
				return false, nil
			}
		case err := <-ended:
			// A job whose guests do not fit its nodes would never run.
			if !retryable.JobCall.Has(err) || errors.Is(err, errNoRoom) {
				return err == nil, err
			}
			a.Notice("giving up after %s: %v", a.Patience, err)
			return false, nil
		}
	}
}

// tooSmall tells that refusal of the coordinator from others of its class.
const tooSmall = "too small for the saved guests"

var errNoRoom = errors.New("the job's nodes have no room")

func (a *attempt) bringUp(ctx context.Context) error {
	asked, said := time.Now(), ""
	var result *api.Event
	err := wait.Until(ctx, a.Poll, func() (_ bool, err error) {
		result, err = a.await(ctx, func(c Conn) remote.Operation { return remote.Request(c.BeginAttempt, a.Request) })
		if !retryable.JobCall.Has(err) || ctx.Err() != nil {
			return true, err
		}
		a.cramped = fault.ClassOf(err) == fault.Busy && strings.Contains(err.Error(), tooSmall)
		if time.Since(asked) > a.Patience {
			if fault.ClassOf(err) == fault.NoSpace {
				err = fmt.Errorf("%w: %w", errNoRoom, err)
			}
			return true, err
		}
		if err.Error() != said {
			said = err.Error()
			a.Notice("cannot bring the cluster up yet, trying again: %s", said)
		}
		return false, nil
	})
	if err != nil {
		return err
	}
	a.begun = time.Now()
	took := a.begun.Sub(asked).Round(time.Millisecond)
	if report := result.GetRestart(); report != nil {
		a.cluster, a.firstEpoch, _ = record.ParseID(report.GetCheckpointId()) // the coordinator has made it
		a.firstEpoch++
		a.Notice("restarted %s in %s", report.GetCheckpointId(), took)
		for _, warning := range slices.Concat(report.GetSkipped(), report.GetWarnings()) {
			a.Notice("%s", warning)
		}
		return a.began(true)
	}
	a.cluster, a.firstEpoch = result.GetCluster().GetName(), result.GetCluster().GetIncarnationEpoch()
	a.Notice("started %s in %s", a.cluster, took)
	booted := result.GetCluster().GetSchedule().GetLastUnixNs() == 0 // or else the answer of a restart was lost
	if a.Requeued && booted {
		a.Notice("no earlier attempt of this job has left a checkpoint, so the guests have booted afresh")
	}
	return a.began(!booted)
}

// began returns an error that is not retryable, because another attempt would fare no better.
func (a *attempt) began(restarted bool) error {
	if a.restarted = restarted; a.Began == nil {
		return nil
	}
	err := a.Began(restarted)
	if retryable.JobCall.Has(err) {
		return fault.New(fault.Invalid, "%v", err)
	}
	return err
}

// follow waits until the guests have finished, or the job has to leave.
func (a *attempt) follow(ctx context.Context, w *watcher) (Result, error) {
	a.askEnd(ctx)
	limit := a.end // preemption may bring the end forward
	work := a.startWork(ctx)
	defer work.stop()
	for warned := false; ; {
		var alarm <-chan time.Time
		if !a.end.IsZero() && !warned {
			alarm = time.After(time.Until(a.due()))
		}
		warning := Continued
		select {
		case <-ctx.Done():
			return Result{}, context.Cause(ctx)
		case end := <-w.ended:
			if errors.Is(end.err, errEvicted) || end.err != nil && a.isEvicted(ctx) {
				return a.evicted(ctx, w), nil
			}
			if !a.isLost(ctx, end.err) {
				return Result{Outcome: Finished, Status: end.status}, end.err
			}
			warning = Lost // the coordinator has noticed it first
		case end := <-work.ended:
			if end.err != nil && a.isEvicted(ctx) { // which the work may have noticed first
				return a.evicted(ctx, w), nil
			}
			return a.workEnded(ctx, w, end)
		case c := <-w.seen:
			a.note(c)
			work.note(c)
			continue
		case <-time.After(time.Until(a.askAgain)):
		case <-alarm:
			if a.askEnd(ctx); a.end.IsZero() || time.Now().Before(a.due()) {
				continue
			}
			if !a.due().After(a.begun) && a.end.Equal(limit) && !a.Stay {
				return Result{}, fault.New(fault.Invalid, "the time limit leaves the guests no time: a checkpoint may take %s, and the margin is %s",
					a.cost.Round(time.Second), a.Margin)
			}
			warning = Walltime
		case warning = <-a.Warnings:
		}
		if warning == Continued {
			a.askEnd(ctx)
			continue
		}
		over := a.hurry()
		if warning == Terminate {
			a.terminated = time.Now()
		}
		if warned = warning == Walltime && a.Stay; !warned {
			a.showLast(ctx, work, warning)
			work.stop() // first, so that the checkpoint contains all output that was shown
			if len(work.ended) > 0 && warning != Lost {
				return a.workEnded(ctx, w, <-work.ended)
			}
		}
		if lost := w.outputLost(); lost != nil {
			return Result{}, lost
		}
		if a.save(ctx, w, warning); !warned {
			a.awaitBacklog(ctx, w)
			return a.paused(warning, w), nil
		}
		over()
	}
}

func (a *attempt) hurry() (over func()) {
	if a.Hurry == nil {
		return func() {}
	}
	return a.Hurry()
}

// isLost reports whether the watcher's error means that the job's processes have left its node. That ends the guests,
// too, and the coordinator may miss them before the node has registered without the job.
func (a *attempt) isLost(ctx context.Context, err error) bool {
	if fault.ClassOf(err) == fault.Aborted {
		ctx, cancel := context.WithTimeout(ctx, callBudget)
		defer cancel()
		err = a.call(ctx, func(conn Conn) error {
			_, err := conn.ListClusters(ctx, &api.ListClustersRequest{}) // for this call, the coordinator asks the node
			return err
		})
	}
	return fault.ClassOf(err) == fault.Denied
}

// due returns when the last checkpoint must begin.
func (a *attempt) due() time.Time { return a.end.Add(-a.Margin - a.cost) }

// askEnd learns when the job's time is over. Without an answer, the previous one stays.
func (a *attempt) askEnd(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, callBudget)
	defer cancel()
	end, err := a.End(ctx)
	pause := askEndEvery
	switch {
	case err == nil:
		a.end = end
	case !a.unanswered:
		a.Notice("cannot find out when the job's time is over: %v", err)
		pause = min(pause, askEndSoon*a.Poll)
	}
	a.askAgain, a.unanswered = time.Now().Add(pause), err != nil
}

func (a *attempt) note(c *api.Cluster) {
	a.first, a.waitsWith = cmp.Or(a.first, c), cmp.Or(c.GetWaitsWith(), a.waitsWith)
	a.leaving, a.latest = isLeaving(c), max(a.latest, c.GetIncarnationEpoch())
	a.cost = time.Duration(c.GetSchedule().GetBoundMs()) * time.Millisecond
	a.saved = a.saved || c.GetSchedule().GetLastUnixNs() != a.first.GetSchedule().GetLastUnixNs()
	s := c.GetSchedule()
	switch {
	case s.GetReason() == a.trouble:
	case s.GetReason() == "":
		a.Notice("the problem with checkpoints is over")
	case s.GetFailures() > 0:
		a.Notice("automatic checkpoints fail (%d in a row), so recent work is not saved: %s", s.GetFailures(), s.GetReason())
	default:
		a.Notice("%s", s.GetReason())
	}
	a.trouble = s.GetReason()
	a.noteProtection(c)
}

// noteProtection tells the user when the transient checkpoints that the job has asked for cease, and when they go on.
func (a *attempt) noteProtection(c *api.Cluster) {
	why := c.GetTier().GetUnprotected()
	if why == status.AwaitsBase || c.GetState() != api.ClusterState_CLUSTER_STATE_RUNNING || a.exposed == (why != "") {
		return
	}
	switch a.exposed = why != ""; {
	case !a.exposed:
		a.Notice("the job is no longer unprotected")
	case c.GetSchedule().GetIntervalMs() == 0:
		a.Notice("the job is unprotected, and has no schedule for stable checkpoints either: %s", why)
	default:
		a.Notice("the job is unprotected between its stable checkpoints: %s", why)
	}
}

// look notes what the coordinator has recorded about the cluster, and returns that. If none answers soon, it returns
// nil, and the earlier looks remain.
func (a *attempt) look(ctx context.Context) *api.Cluster { return a.lookWithin(ctx, lookBudget) }

func (a *attempt) lookWithin(ctx context.Context, budget time.Duration) (c *api.Cluster) {
	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()
	_ = a.call(ctx, func(conn Conn) (err error) { // c tells
		c, err = conn.GetCluster(ctx, &api.GetClusterRequest{Name: a.cluster, SkipNodes: true})
		return err
	})
	if len(c.GetGuests()) > 0 {
		a.note(c)
	}
	return c
}

// save takes the last checkpoint. At the end of its time, the job keeps a third of the margin to leave. If it
// is warned of an end that it does not know, it tries for as long as Patience allows.
func (a *attempt) save(ctx context.Context, w *watcher, why Warning) {
	if why == Lost {
		a.Notice("the job's processes on its nodes have ended")
		a.fate = abandoned
		return
	}
	a.Notice("taking a last checkpoint, because %s", reasons[why])
	tries, until := hurriedTries, time.Now() // it gives up when it has used both
	switch {
	case why != Walltime:
	case a.end.IsZero():
		until = until.Add(a.Patience)
	default:
		until = later(a.end.Add(-a.Margin/3), until.Add(a.cost))
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, until)
		defer cancel()
	}
	asked, req := time.Now(), &api.CheckpointRequest{Cluster: a.cluster, RequestId: rand.Text()}
	req.ThenStop = why != Walltime || !a.Stay
	var result *api.Event
	var last error
	var mayHaveStopped bool
	err := wait.Until(ctx, a.Poll, func() (bool, error) {
		var err error
		result, err = a.await(ctx, func(c Conn) remote.Operation {
			if req.ThenStop {
				a.awaitStreams(ctx, w)
			}
			return remote.Request(c.TakeCheckpoint, req)
		})
		mayHaveStopped = mayHaveStopped || req.ThenStop && fault.ClassOf(err) == fault.Unknown
		if tries--; err == nil || ctx.Err() == nil {
			last = err
		}
		return !retryable.JobCall.Has(err) || tries <= 0 && time.Now().After(until), nil
	})
	if result.GetCheckpoint() == nil {
		if fault.ClassOf(last) != fault.Invalid || !a.awaitFinish(ctx, w) {
			a.Notice("the last checkpoint has failed: %v", cmp.Or(last, err, ctx.Err()))
		}
		answered := a.look(context.WithoutCancel(ctx)) != nil // an automatic one may have succeeded meanwhile
		switch {
		case a.leaving: // the answer was lost, or a node has left first
			a.fate = stopped
		case mayHaveStopped && !answered: // and they may have been replaced before that
			a.fate, a.latest = stopped, math.MaxUint64
		case req.ThenStop:
			a.fate = abandoned
		}
		return
	}
	a.saved, a.latest = true, max(a.latest, result.GetCheckpoint().GetSince())
	a.Notice("took %s in %s", result.GetCheckpoint().GetId(), time.Since(asked).Round(time.Millisecond))
	for _, warning := range result.GetCheckpoint().GetWarnings() {
		a.Notice("warning: %s", warning)
	}
	if why := result.GetCheckpoint().GetNotFinal(); why != "" {
		a.Notice("it was not final, so the next attempt may repeat some work: %s", why)
	}
	ended := result.GetCheckpoint().GetStopped()
	if !ended && req.ThenStop { // the next leader completes a stop that its predecessor has begun
		a.look(context.WithoutCancel(ctx))
	}
	if ended || a.leaving {
		a.fate = stopped
	}
}

// awaitFinish reports whether the guests have finished their work, which may be why they cannot be saved. It gives the
// watcher time for a look.
func (a *attempt) awaitFinish(ctx context.Context, w *watcher) bool {
	if a.Work != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*a.Poll+time.Second)
	defer cancel()
	return wait.Until(ctx, backlogPoll, func() (bool, error) { return w.finished.Load(), nil }) == nil
}

var reasons = map[Warning]string{
	Terminate: "the job is being terminated", Walltime: "the job's time is nearly over",
	unsaved: "the guests still have the results",
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// paused returns the result of an attempt that has to leave. Its guests may have finished meanwhile.
func (a *attempt) paused(why Warning, w *watcher) Result {
	if status, told := w.toldStatus(); told { // the last checkpoint may be newer, and would never print it again
		return Result{Outcome: Finished, Status: status}
	}
	select {
	case end := <-w.ended:
		if end.err == nil {
			return Result{Outcome: Finished, Status: end.status}
		}
	default:
	}
	if why == Walltime && !a.saved {
		return Result{Outcome: Stuck}
	}
	return Result{Outcome: Paused, Interrupted: why != Walltime}
}

// leave gives the cluster back. If that fails, the nodes end the guests when the job ends.
func (a *attempt) leave(ctx context.Context, finished bool) {
	budget := callBudget
	if finished { // otherwise the next job with this key would continue work that is done
		budget = max(budget, a.Patience)
	}
	if left := time.Until(a.end); left > 0 {
		budget = min(budget, left/2) // the job may still have to requeue itself
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), budget)
	defer cancel()
	var last error
	err := wait.Until(ctx, a.Poll, func() (bool, error) {
		last = a.call(ctx, func(c Conn) error {
			reply, err := c.EndAttempt(ctx, &api.EndAttemptRequest{Finished: finished})
			if reply.GetWarning() != "" {
				a.Notice("%s", reply.GetWarning())
			}
			return err
		})
		return !retryable.JobCall.Has(last) || !finished, nil
	})
	if err = cmp.Or(last, err); err != nil && a.cluster != "" {
		a.Notice("cannot stop the guests, so they end with the job: %v", err)
		if finished {
			a.Notice("the checkpoints of the finished work remain; give the next job with this key --fresh")
		}
	}
}
