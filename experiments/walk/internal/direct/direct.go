// Package direct stands in for the coordinator of one guest, and for a peer of its node. It sends the node what the
// real ones rarely or never do: requests that are wrong, unchecked, repeated, late or out of order.
package direct

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// since is the epoch in which the guest is created.
const since = 5

// Walk is what the step needs of the walk.
type Walk struct {
	Rig                 *rig.Rig
	Node, Peer          *rig.Host
	Cluster             string // a name that the coordinator does not know
	Accel, Machine, CPU string
	PlainFabric         bool
	Patience            time.Duration

	Log   func(format string, args ...any)
	Await func(context.Context, model.Kind, func() error) error
}

// session is the step in progress. It goes on after a finding, so that the guest is removed.
type session struct {
	Walk
	ctx   context.Context
	agent api.NodeClient
	fence *api.Fence
	stamp guest.Stamp
	found error
}

// Run takes the step.
func (w Walk) Run(ctx context.Context) error {
	conn, err := w.Node.DialAgent()
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, 3*w.Patience)
	defer cancel()
	s := &session{Walk: w, ctx: ctx, agent: api.NewNodeClient(conn), fence: &api.Fence{Store: 1, Token: 2}}
	s.createWrongly()
	s.createTwice()
	for _, part := range []func(){s.disorderRounds, s.callAsDeposed, s.linkWrongly} {
		part()
		s.question()
	}
	for range 2 {
		s.want("destroy", s.destroy(s.fence), fault.None)
	}
	s.wantNothingLeft("destroy")
	return s.found
}

func (s *session) find(err error) { s.found = errors.Join(s.found, err) }

// want checks that the result of a call has one of the classes.
func (s *session) want(what string, err error, classes ...fault.Class) {
	got := fault.ClassOf(err)
	if s.Log("  %s: %s: %v", s.Node.Name, what, err); !slices.Contains(classes, got) {
		s.find(model.FailedStep.Found("%s on %s has the class %s, want %v: %v", what, s.Node.Name, got, classes, err))
	}
}

func (s *session) wantNothingLeft(after string) {
	if files := s.Node.FilesOf(s.Cluster+".g1", rig.State, rig.Memory); len(files) > 0 {
		s.find(model.Leak.Found("after %s, %s still has %v", after, s.Node.Name, files))
		s.want("destroy", s.destroy(s.fence), fault.None)
	}
	s.find(s.Await(s.ctx, model.Leak, func() error {
		lives := func(c model.Copy) bool { return c.Cluster == s.Cluster && c.Life.To.IsZero() }
		if slices.ContainsFunc(s.Rig.Copies(time.Time{}), lives) {
			return errors.New("a QEMU is left after " + after)
		}
		return nil
	}))
}

// question checks that the guest is still the same and right, and gives it a new stamp.
func (s *session) question() {
	if s.found != nil {
		return
	}
	console := s.Rig.Console(s.Node.Name, s.Cluster, "g1")
	s.find(s.Await(s.ctx, model.SilentGuest, func() error {
		_, err := guest.Ask(s.ctx, console, 0, 0, s.Patience/60)
		return err
	}))
	switch a, err := guest.Ask(s.ctx, console, s.stamp+1, guest.Check|guest.Scribble, s.Patience); {
	case err != nil:
		s.find(model.SilentGuest.Found("the guest of %s does not answer: %v", s.Cluster, err))
	case a.Wrong != "":
		s.find(model.WrongData.Found("the guest of %s has a wrong %s, number %d", s.Cluster, a.Wrong, a.Where))
	case a.Stamp != s.stamp:
		s.find(model.WrongInstant.Found("the guest of %s has the stamp %d, want %d", s.Cluster, a.Stamp, s.stamp))
	}
	s.stamp++
}

func errorOf[T any](_ T, err error) error { return err }

func endOf[T any](stream grpc.ServerStreamingClient[T], err error) error {
	for err == nil {
		_, err = stream.Recv()
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
