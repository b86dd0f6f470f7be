package attempt_test

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// slowLog is the console of the second guest, and the job's output. That takes the first line only when the job has
// begun to leave, and each further one slowly. The first guest's node hangs if the checkpoint has failed.
type slowLog struct {
	lines     []string
	unsavable bool
	runsOn    bool                   // the guests are saved, but not stopped
	answers   func(*api.Event) error // if set, it alters the result of the last checkpoint
	stalls    bool                   // the test closes leaving
	kept      bool                   // its node keeps the log of a stopped guest
	leaving   chan struct{}
	pace      time.Duration
	breaks    error // ends each stream; nil: io.EOF

	gone    atomic.Bool   // the log cannot be opened any more
	unheard atomic.Bool   // the coordinator answers no further look
	epoch   atomic.Uint64 // of the second guest, by the latest look
	arrived chan struct{}
	output  strings.Builder
}

func newSlowLog(last string) *slowLog {
	lines := strings.SplitAfter(strings.Repeat("line\n", 30)+last, "\n")
	return &slowLog{
		lines: lines[:len(lines)-1], pace: 50 * time.Millisecond,
		leaving: make(chan struct{}), arrived: make(chan struct{}),
	}
}

func (l *slowLog) Write(p []byte) (int, error) {
	if bytes.HasPrefix(p, []byte(guests[0])) {
		return len(p), nil
	}
	if l.output.Len() == 0 {
		close(l.arrived)
	}
	<-l.leaving
	_ = wait.For(context.Background(), l.pace)
	return l.output.Write(p)
}

func (l *slowLog) install(c *attempt.Config) {
	c.Console = l
	through(func(conn attempt.Conn) attempt.Conn { return slowConn{conn, l} })(c)
}

type slowConn struct {
	attempt.Conn
	log *slowLog
}

func (c slowConn) TakeCheckpoint(
	ctx context.Context, req *api.CheckpointRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	if !c.log.stalls {
		defer close(c.log.leaving)
	}
	if c.log.unsavable {
		return nil, fault.New(fault.Invalid, "no checkpoint today")
	}
	req.ThenStop = !c.log.runsOn
	c.log.gone.Store(req.ThenStop)
	return alteringConn{c.Conn, c.log.answers}.TakeCheckpoint(ctx, req, options...)
}

func (c slowConn) GetCluster(
	ctx context.Context, req *api.GetClusterRequest, options ...grpc.CallOption,
) (*api.Cluster, error) {
	if c.log.unheard.Load() {
		return nil, fault.New(fault.Unavailable, "no coordinator")
	}
	seen, err := c.Conn.GetCluster(ctx, req, options...)
	if all := seen.GetGuests(); len(all) > 1 && all[1].GetEpoch() != 0 {
		c.log.epoch.Store(all[1].GetEpoch())
	}
	return seen, err
}

// alteringConn alters the result of each checkpoint, unless alter is nil.
type alteringConn struct {
	attempt.Conn
	alter func(*api.Event) error
}

func (a alteringConn) TakeCheckpoint(
	ctx context.Context, req *api.CheckpointRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	events, err := a.Conn.TakeCheckpoint(ctx, req, options...)
	return alteredEvents{events, a.alter}, err
}

type alteredEvents struct {
	grpc.ServerStreamingClient[api.Event]
	alter func(*api.Event) error
}

func (a alteredEvents) Recv() (*api.Event, error) {
	e, err := a.ServerStreamingClient.Recv()
	if e.GetCheckpoint() != nil && a.alter != nil {
		err = a.alter(e)
	}
	return e, err
}

func (c slowConn) Console(
	ctx context.Context, req *api.ConsoleRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if req.GetGuest() == guests[0] && c.log.unsavable {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if req.GetGuest() == guests[0] {
		return c.Conn.Console(ctx, req, options...)
	}
	if c.log.gone.Load() && !c.log.kept {
		return nil, fault.New(fault.NotFound, "no such console")
	}
	rest := strings.Join(c.log.lines, "")[req.GetOffset():]
	endless := c.log.runsOn && req.GetFollow()
	return &lineStream{ctx: ctx, rest: rest, end: cmp.Or(c.log.breaks, io.EOF), endless: endless}, nil
}

type lineStream struct {
	grpc.ClientStream
	ctx     context.Context
	rest    string
	end     error
	endless bool
}

func (s *lineStream) Recv() (*api.ConsoleChunk, error) {
	if s.rest == "" && s.endless {
		<-s.ctx.Done()
	}
	if s.ctx.Err() != nil {
		return nil, s.ctx.Err()
	}
	line, rest, found := strings.Cut(s.rest, "\n")
	if s.rest = rest; !found {
		return nil, s.end
	}
	return &api.ConsoleChunk{Data: []byte(line + "\n")}, nil
}

// start returns a job that has fallen behind its console.
func (l *slowLog) start(t *testing.T, changes ...func(*attempt.Config)) *job {
	t.Helper()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[:2]...).script(append(changes, l.install)...).running()
	<-l.arrived
	return j
}

// evict returns such a job after one of its nodes has left.
func (l *slowLog) evict(t *testing.T) *job {
	t.Helper()
	j := l.start(t, func(c *attempt.Config) {
		notice := c.Notice
		c.Notice = func(format string, args ...any) {
			if notice(format, args...); strings.Contains(format, "were saved") {
				close(l.leaving)
			}
		}
	})
	l.gone.Store(true)
	j.site.leave(j.nodes[1])
	return j
}

// replace rolls the guests back, which loses the log, and waits until the job has seen that.
func (l *slowLog) replace(j *job) {
	j.site.t.Helper()
	first := l.epoch.Load()
	must(j.site.t, j.checkpoint())
	l.gone.Store(true)
	j.rollBack("n1")
	j.site.await("the job sees the new guests", func() bool { return l.epoch.Load() > first })
}

func (l *slowLog) wantAll(j *job, want attempt.Result) {
	j.site.t.Helper()
	if result, err := j.wait(); err != nil || result != want {
		j.site.t.Errorf("the attempt has ended with %+v and %v, want %+v", result, err, want)
	}
	if n := strings.Count(l.output.String(), "g2: line\n"); n != 30 {
		j.site.t.Errorf("the output has %d of 30 lines", n)
	}
}

func TestRun_CopiesItsBacklogBeforeItLeaves(t *testing.T) {
	t.Parallel()
	paused := attempt.Result{Outcome: attempt.Paused, Interrupted: true}
	for name, c := range map[string]struct {
		last      string
		unsavable bool
		want      attempt.Result
	}{
		"saved":                 {"", false, paused},
		"not saved":             {"", true, paused},
		"saved after its end":   {"fermata-exit 3\n", false, attempt.Result{Status: 3}},
		"unsaved after its end": {"fermata-exit 3\n", true, attempt.Result{Status: 3}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			log := newSlowLog(c.last)
			log.unsavable = c.unsavable
			j := log.start(t)
			j.warnings <- attempt.Terminate
			j.warnings <- attempt.Terminate // from another of the job's processes
			log.wantAll(j, c.want)
		})
	}
	t.Run("saved, but not stopped", func(t *testing.T) {
		t.Parallel()
		log := newSlowLog("")
		log.runsOn = true
		j := log.start(t)
		j.warnings <- attempt.Terminate
		log.wantAll(j, paused)
	})
	for name, answers := range map[string]func(*api.Event) error{
		"stopped, but the answer is lost": func(*api.Event) error { return fault.New(fault.Invalid, "no answer") },
		"stopped by the next leader": func(e *api.Event) error {
			e.GetCheckpoint().Stopped = false
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			log := newSlowLog("")
			log.answers = answers
			j := log.start(t)
			j.warnings <- attempt.Terminate
			log.wantAll(j, paused)
		})
	}
	t.Run("evicted", func(t *testing.T) {
		t.Parallel()
		log := newSlowLog("")
		log.wantAll(log.evict(t), attempt.Result{Outcome: attempt.Paused, Evicted: true})
	})
}

func TestRun_CopiesTheBacklogOfGuestsThatWereReplaced(t *testing.T) {
	t.Parallel()
	log := newSlowLog("fermata-exit 3\n")
	j := log.start(t)
	must(t, j.checkpoint())
	log.gone.Store(true)
	j.rollBack("n1")
	close(log.leaving)
	log.wantAll(j, attempt.Result{Status: 3})
}

func TestRun_NotesTheBacklogOfReplacedGuestsIfItLeavesWithoutACoordinator(t *testing.T) {
	t.Parallel()
	log := newSlowLog("")
	log.lines, log.unsavable, log.stalls = strings.SplitAfter(strings.Repeat("line\n", 100_000), "\n"), true, true
	j := log.start(t)
	log.replace(j)
	log.unheard.Store(true)
	close(log.leaving)
	j.warnings <- attempt.Terminate
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "before its output had taken all lines")
}

func TestRun_FailsIfTheStreamOfItsBacklogBreaks(t *testing.T) {
	t.Parallel()
	log := newSlowLog("")
	log.breaks, log.stalls = fault.New(fault.Unavailable, "the agent has ended"), true
	j := log.start(t)
	j.warnings <- attempt.Terminate
	j.site.await("the job is saved", func() bool { return j.said("took") })
	close(log.leaving)
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "the console of guest g2 may lack output")
}

func TestRun_NotesAGapIfItCannotWaitForItsBacklog(t *testing.T) {
	t.Parallel()
	log, noted := newSlowLog(""), make(chan error, 1)
	log.lines, log.pace = strings.SplitAfter(strings.Repeat("line\n", 10_000), "\n"), 100*time.Millisecond
	j := log.start(t, func(c *attempt.Config) { c.Missed = func(gap error) { noted <- gap } })
	j.warnings <- attempt.Walltime
	j.site.await("the job is saved", func() bool { return j.said("took") })
	j.warnings <- attempt.Terminate
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "before its output had taken all lines")
	if len(noted) == 0 {
		t.Error("the next attempt will not know of the gap")
	}
}

func TestRun_HasNoGapIfThePieceThatItFinishesLateIsTheLast(t *testing.T) {
	t.Parallel()
	log, doubted := newSlowLog(""), make(chan error, 2)
	log.lines, log.stalls, log.kept = []string{"line\n"}, true, true
	j := log.start(t, func(c *attempt.Config) { c.Poll, c.Doubted = 3*time.Second, func(gap error) { doubted <- gap } })
	j.warnings <- attempt.Walltime
	j.site.await("the job is saved", func() bool { return j.said("took") })
	j.warnings <- attempt.Terminate
	j.site.await("its time is up", func() bool { return len(doubted) > 0 })
	close(log.leaving)
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Paused || len(doubted) != 2 {
		t.Errorf("the attempt has ended with %+v and %v, and has had %d doubts", result, err, len(doubted))
	}
}

func TestEvicted_WaitsNoLongerForItsBacklogThanItsNode(t *testing.T) {
	t.Parallel()
	log := newSlowLog("")
	log.lines = strings.SplitAfter(strings.Repeat("line\n", 100_000), "\n")
	_, err := log.evict(t).wait()
	wantClass(t, err, fault.NoSpace, "before its output had taken all lines")
}
