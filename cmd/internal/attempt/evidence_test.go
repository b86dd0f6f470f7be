package attempt_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/fault"
)

// garbling is a store whose specifications cannot be decoded while on is set.
type garbling struct {
	store.Store
	on *atomic.Bool
}

func (g garbling) Cluster(ctx context.Context, name string) (store.Cluster, error) {
	c, err := g.Store.Cluster(ctx, name)
	if g.on.Load() {
		c.Spec = []byte("guests: [")
	}
	return c, err
}

func TestRun_KeepsItsWorkWhileTheSpecificationCannotBeRead(t *testing.T) {
	t.Parallel()
	s, garbled := newSite(t), new(atomic.Bool)
	s.reconfigure(func(c *coordinator.Config) {
		c.State = &coordinator.State{Store: garbling{c.State.Store, garbled}, Elector: c.State.Elector}
	})
	j := s.admit(uid, "1", s.nodes[0]).script().running()
	s.setWork(7)
	must(t, j.checkpoint())
	garbled.Store(true)
	s.await("the job notices", func() bool { return j.said("cannot look at the cluster") || j.ended() })
	if j.ended() {
		t.Fatalf("the job has ended with %+v and %v while its guests work", j.result, j.err)
	}
	wantClass(t, j.call(func(ctx context.Context, c api.OperatorClient) error {
		_, err := c.EndAttempt(ctx, &api.EndAttemptRequest{Finished: true})
		return err
	}), fault.Corrupt, "the checkpoints are kept")
	garbled.Store(false)
	j.kill()
	j.epilog(j.nodes...)
	s.admit(uid, "1", s.nodes[1]).script().running()
	s.wantStep(7)
}

// intercepted is a connection to a coordinator that answers some calls differently.
type intercepted struct {
	attempt.Conn
	cluster func(*api.Cluster)
	console func(*api.ConsoleRequest) string // returns the rest of the output
}

func (i intercepted) install(c *attempt.Config) {
	through(func(conn attempt.Conn) attempt.Conn { return intercepted{conn, i.cluster, i.console} })(c)
}

func (i intercepted) GetCluster(
	ctx context.Context, req *api.GetClusterRequest, _ ...grpc.CallOption,
) (*api.Cluster, error) {
	c, err := i.Conn.GetCluster(ctx, req)
	if err == nil && i.cluster != nil {
		i.cluster(c)
	}
	return c, err
}

func (i intercepted) Console(
	ctx context.Context, req *api.ConsoleRequest, _ ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if i.console == nil || req.GetFollow() {
		return i.Conn.Console(ctx, req)
	}
	return &output{rest: i.console(req)}, nil
}

type output struct {
	grpc.ClientStream
	rest string
}

func (o *output) Recv() (*api.ConsoleChunk, error) {
	if o.rest == "" {
		return nil, io.EOF
	}
	defer func() { o.rest = "" }()
	return &api.ConsoleChunk{Data: []byte(o.rest)}, nil
}

// An earlier version of the coordinator answers so if it cannot read the specification.
func TestRun_ClusterWithoutGuestsHasNotFinished(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0]).script(intercepted{cluster: func(c *api.Cluster) { c.Guests = nil }}.install)
	s.await("the job notices", func() bool { return j.said("cannot look at the cluster") || j.ended() })
	if j.ended() {
		t.Errorf("the job has ended with %+v and %v while its guests work", j.result, j.err)
	}
}

func TestRun_ReadsConsolesToTheirEndBeforeItReportsSuccess(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	late := intercepted{console: func(*api.ConsoleRequest) string { return "fermata-exit 3\r\n" }}
	j := s.admit(uid, "1", s.nodes[0]).script(late.install).running()
	for _, g := range guests {
		s.nodes[0].EndAs(cluster, g, "powered off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
	}
	if result, err := j.wait(); err != nil || result.Status != 3 {
		t.Errorf("the job has ended with %+v and %v, want status 3", result, err)
	}
}

func TestRun_RefusesToBootIfItsCheckpointsHaveVanished(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.admit(uid, "1", s.nodes[0]).script().running().preempt()
	dirs, err := filepath.Glob(filepath.Join(s.config.Repository.Dir, "*", cluster))
	for _, dir := range dirs {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	must(t, err)
	next := s.admit(uid, "1", s.nodes[1])
	_, err = next.script().wait()
	wantClass(t, err, fault.NotFound, "add --fresh")
	next.epilog(s.nodes...)
	s.admit(uid, "2", s.nodes[1]).launch(true).running()
}

func TestRun_FreshOnceHoldsForExactlyOneAttempt(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for i, c := range []struct {
		id   string
		want uint64
	}{
		{"1", 0},
		{"2", 0}, // its earlier attempts have not reached the coordinator
		{"2", 2},
		{"3", 3}, // without the flag
		{"2", 4},
	} {
		j := s.admit(uid, c.id, s.nodes[i%3]).script(func(cfg *attempt.Config) { cfg.Request.FreshOnce = c.id != "3" })
		j.running()
		s.wantStep(c.want)
		s.setWork(uint64(i + 1))
		j.preempt()
	}
}

func TestRun_WarnsIfTheEndOfItsWorkIsNotRecorded(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0])
	j.script(intercepted{cluster: func(c *api.Cluster) {
		for _, g := range c.GetGuests() {
			g.Ending = api.GuestEnding_GUEST_ENDING_POWERED_OFF
		}
	}, console: func(*api.ConsoleRequest) string {
		j.epilog(j.nodes...) // the coordinator refuses the job from here on
		j.nodes[0].BeginJob(&api.Job{Uid: uid, Id: "other", Attempt: 1})
		s.await("the node registers", func() bool {
			info, err := s.config.State.Store.Node(t.Context(), "n1")
			return err == nil && !info.Hosts(j.Job)
		})
		return ""
	}}.install)
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Finished || !j.mentions("--fresh") {
		t.Errorf("the job has ended with %+v and %v, want success and a warning", result, err)
	}
}

func TestRun_ContinuesFromTheCheckpointOfARollback(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0]).script().running()
	for _, step := range []uint64{1, 2} {
		s.setWork(step)
		must(t, j.checkpoint())
	}
	must(t, j.call(func(ctx context.Context, c api.OperatorClient) error {
		list, err := c.ListCheckpoints(ctx, &api.ListCheckpointsRequest{Cluster: cluster})
		must(t, err)
		events, err := c.Restart(ctx, &api.RestartRequest{Cluster: cluster, Rollback: true, From: list.Checkpoints[0].Id})
		must(t, err)
		_, err = client.Result(events, nil)
		return err
	}))
	for _, n := range s.nodes[1:] { // neither of these attempts takes a checkpoint
		j.kill()
		j.epilog(s.nodes...)
		j = s.admit(uid, "1", n).script().running()
		s.wantStep(1)
	}
}

func TestRun_EqualIDsOfTwoBatchSystemsAreTwoJobs(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	from := func(origin string, first bool) func(*attempt.Config) {
		return func(c *attempt.Config) { c.Request.Origin, c.Request.Fresh = origin, first }
	}
	alpha := s.admit(uid, key, s.nodes[0]).script(from("alpha", true), freshOnce).running()
	s.setWork(7)
	beta := s.admit(uid, key, s.nodes[1]).script(from("beta", true), freshOnce).running()
	s.wantStep(7)
	alpha.preempt()
	beta.preempt()
	s.admit(uid, key, s.nodes[0]).script(from("beta", false), freshOnce).running()
	s.admit(uid, key, s.nodes[2]).script(from("alpha", false), freshOnce).running()
	s.wantStep(7)
}
