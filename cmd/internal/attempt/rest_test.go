package attempt_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/remote"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// unfollowed lets a job follow no console, so it gets only what the nodes keep.
type unfollowed struct {
	blind  atomic.Bool // the watcher's looks hang, too
	asked  atomic.Bool // for a console, or for a look that hangs
	hangs  atomic.Bool // a look
	output strings.Builder
}

func (u *unfollowed) install(c *attempt.Config) {
	c.Console = &u.output
	through(func(conn attempt.Conn) attempt.Conn { return unfollowedConn{conn, u} })(c)
}

type unfollowedConn struct {
	attempt.Conn
	*unfollowed
}

func (c unfollowedConn) Console(
	ctx context.Context, req *api.ConsoleRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if c.asked.Store(true); req.GetFollow() {
		return nil, fault.New(fault.Unavailable, "the agent has ended")
	}
	return c.Conn.Console(ctx, req, options...)
}

func (c unfollowedConn) GetCluster(
	ctx context.Context, req *api.GetClusterRequest, options ...grpc.CallOption,
) (*api.Cluster, error) {
	if c.blind.Load() && !req.GetSkipNodes() {
		c.asked.Store(true)
		c.hangs.Store(true)
		<-ctx.Done()
	}
	return c.Conn.GetCluster(ctx, req, options...)
}

// start returns a job with one guest on the first of its two nodes.
func (u *unfollowed) start(t *testing.T, changes ...func(*attempt.Config)) *job {
	t.Helper()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[:2]...).script(append(changes, alone, u.install)...).running()
	s.await("the job asks", u.asked.Load)
	return j
}

func TestRun_CopiesWhatTheNodesKeepOfStoppedGuests(t *testing.T) {
	t.Parallel()
	for name, blind := range map[string]bool{"its stream is broken": false, "it has never seen the guests": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := new(unfollowed)
			u.blind.Store(blind)
			if u.start(t).preempt(); u.output.String() != "guest g1 on n1\n" {
				t.Errorf("the output is %q", &u.output)
			}
		})
	}
}

// rollBack restarts the job's only guest on a node.
func (j *job) rollBack(node string) {
	j.site.t.Helper()
	must(j.site.t, j.call(func(ctx context.Context, c api.OperatorClient) error {
		req := &api.RestartRequest{Cluster: cluster, Rollback: true, On: map[string]string{"g1": node}}
		_, err := remote.Request(c.Restart, req).Await(ctx, nil)
		return err
	}))
}

func TestRun_FailsIfItsGuestsGoOnFromAnIncarnationThatItHasNotSeen(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ blind, saved bool }{
		"that was saved": {false, true}, "whose work is repeated": {false, false}, "that was its first": {true, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := new(unfollowed)
			u.blind.Store(c.blind)
			j := u.start(t)
			u.blind.Store(true)
			j.site.await("the job's look hangs", u.hangs.Load)
			must(t, j.checkpoint())
			if j.rollBack("n2"); c.saved {
				must(t, j.checkpoint())
			}
			j.rollBack("n1")
			j.warnings <- attempt.Terminate
			if _, err := j.wait(); c.saved || c.blind {
				wantClass(t, err, fault.NoSpace, "could not look at it")
			} else {
				must(t, err)
			}
		})
	}
}

func TestRun_FinishesIfItsGuestsWereOffBeforeItsLastCheckpoint(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0]).script(alone, func(c *attempt.Config) { c.Poll = 3 * time.Second },
		through(func(conn attempt.Conn) attempt.Conn { return poweringOff{conn, s.nodes[0]} })).running()
	j.warnings <- attempt.Terminate
	if result, err := j.wait(); err != nil || result != (attempt.Result{}) || j.said("the last checkpoint has failed") {
		t.Errorf("the job has ended with %+v and %v", result, err)
	}
}

// poweringOff lets the only guest power off during a checkpoint, which its agent then refuses.
type poweringOff struct {
	attempt.Conn
	node *node
}

func (p poweringOff) TakeCheckpoint(
	context.Context, *api.CheckpointRequest, ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	p.node.EndAs(cluster, "g1", "powered off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
	return nil, fault.New(fault.Invalid, "guest g1 has ended")
}

func TestRun_CopiesWhatTheNodesKeepOfReplacedGuests(t *testing.T) {
	t.Parallel()
	for name, blind := range map[string]bool{"it sees the new guests": false, "it does not": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := new(unfollowed)
			j := u.start(t)
			u.blind.Store(blind)
			must(t, j.checkpoint())
			j.rollBack("n2")
			if j.preempt(); u.output.String() != "guest g1 on n1\nguest g1 on n2\n" {
				t.Errorf("the output is %q", &u.output)
			}
		})
	}
}

func TestRun_LeavesWordOfAGapUntilItHasFilledIt(t *testing.T) {
	t.Parallel()
	u := new(unfollowed)
	var doubts []string
	u.blind.Store(true) // or else the watcher might read the console first
	u.start(t, func(c *attempt.Config) {
		c.Doubted = func(gap error) { doubts = append(doubts, fmt.Sprint(gap != nil, " after ", u.output.Len() > 0)) }
	}).preempt()
	if want := []string{"true after false", "false after true"}; !slices.Equal(doubts, want) {
		t.Errorf("gaps, and whether the output had come: %q, want %q", doubts, want)
	}
}

// forgetful leads to agents that keep no consoles. The first stream fails.
type forgetful struct {
	attempt.Conn
	streams *atomic.Int32
}

func (f forgetful) Console(
	ctx context.Context, req *api.ConsoleRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if !req.GetFollow() {
		return nil, fault.New(fault.NotFound, "no such guest")
	} else if f.streams.Add(1) == 1 {
		return nil, fault.New(fault.Unavailable, "the agent has ended")
	}
	return f.Conn.Console(ctx, req, options...)
}

func TestRun_OpensABrokenStreamBeforeItStopsTheGuests(t *testing.T) {
	t.Parallel()
	s, streams := newSite(t), new(atomic.Int32)
	old := through(func(conn attempt.Conn) attempt.Conn { return forgetful{conn, streams} })
	j := s.admit(uid, "1", s.nodes[0]).script(alone, old, func(c *attempt.Config) { c.Poll = 3 * time.Second }).running()
	s.await("the stream breaks", func() bool { return streams.Load() > 0 })
	j.preempt()
}

func TestConsole_OfAReplacedGuestIsReadOnlyOnTheJobsNodes(t *testing.T) {
	t.Parallel()
	j := new(unfollowed).start(t)
	for _, node := range []string{"n3", "n9"} {
		wantClass(t, j.call(func(ctx context.Context, c api.OperatorClient) error {
			_, err := remote.ReadConsole(ctx, c, &api.ConsoleRequest{Cluster: cluster, Guest: "g1", ReplacedOn: node}, nil)
			return err
		}), fault.NotFound, "keeps no console of this cluster")
	}
}
