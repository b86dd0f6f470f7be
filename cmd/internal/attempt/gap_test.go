package attempt_test

import (
	"context"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// oneChunk is a connection on which each console consists of one chunk.
type oneChunk struct {
	attempt.Conn
	grpc.ClientStream
	chunk *api.ConsoleChunk
	late  func() (*api.ConsoleChunk, error) // if set, the second guest has this instead, and cannot be followed
}

func (o *oneChunk) install(c *attempt.Config) {
	through(func(conn attempt.Conn) attempt.Conn { return &oneChunk{Conn: conn, chunk: o.chunk, late: o.late} })(c)
}

func (o *oneChunk) Console(
	_ context.Context, req *api.ConsoleRequest, _ ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	switch late := o.late != nil && req.GetGuest() == guests[1]; {
	case req.GetSaved() || req.GetOffset() > 0 || late && req.GetFollow():
		return &oneChunk{}, nil
	case late:
		chunk, err := o.late()
		return &oneChunk{chunk: chunk}, err
	}
	return &oneChunk{chunk: o.chunk}, nil
}

func (o *oneChunk) Recv() (chunk *api.ConsoleChunk, err error) {
	if chunk, o.chunk = o.chunk, nil; chunk == nil {
		err = io.EOF
	}
	return chunk, err
}

func TestRun_FailsIfItsOutputHasAGap(t *testing.T) {
	t.Parallel()
	for cause, chunk := range map[string]*api.ConsoleChunk{
		"state_dir":       {Data: []byte("the rest\nfermata-exit 0\n"), Incomplete: true},
		"console_mib":     {Data: []byte("the rest\nfermata-exit 0\n"), Offset: 4096},
		"may lack output": {Data: []byte("the rest\n"), Incomplete: true},
	} {
		t.Run(cause, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			s.admit(uid, "1", s.nodes[0]).script().running().preempt()
			var out strings.Builder
			failing := s.admit(uid, "1", s.nodes[0])
			_, err := failing.script((&oneChunk{chunk: chunk}).install, func(c *attempt.Config) { c.Console = &out }).wait()
			wantClass(t, err, fault.NoSpace, cause)
			if !strings.Contains(out.String(), "the rest\n") {
				t.Errorf("the output is %q", &out)
			}
			failing.epilog(s.nodes...)
			if !s.admit(uid, "2", s.nodes[0]).script().running().said("restarted") {
				t.Error("the next job has found no checkpoint")
			}
		})
	}
}

func TestRun_ReadsTheOtherConsolesBeforeItAcceptsStatusZero(t *testing.T) {
	t.Parallel()
	run := func(chunk *api.ConsoleChunk, err error) (attempt.Result, error) {
		s, consoles := newSite(t), oneChunk{
			chunk: &api.ConsoleChunk{Data: []byte("fermata-exit 0\n")},
			late:  func() (*api.ConsoleChunk, error) { return chunk, err },
		}
		s.admit(uid, "1", s.nodes[0]).script().running().preempt() // so that the site is up
		return s.admit(uid, "1", s.nodes[0]).script(consoles.install, func(c *attempt.Config) {
			c.Patience = 2 * time.Second
		}).wait()
	}
	if result, err := run(&api.ConsoleChunk{Data: []byte("fermata-exit 3\n")}, nil); err != nil || result.Status != 3 {
		t.Errorf("the job has ended with %+v and %v, want status 3", result, err)
	}
	_, err := run(&api.ConsoleChunk{Incomplete: true}, nil)
	wantClass(t, err, fault.NoSpace, "may lack output")
	_, err = run(nil, fault.New(fault.Unavailable, "the agent is down"))
	wantClass(t, err, fault.Aborted, "the agent is down")
}

func TestRun_StopsWaitingForAConsoleWhenItIsTerminated(t *testing.T) {
	t.Parallel()
	s, warnings := newSite(t), make(chan attempt.Warning, 1)
	consoles := oneChunk{
		chunk: &api.ConsoleChunk{Data: []byte("fermata-exit 0\n")},
		late: sync.OnceValues(func() (*api.ConsoleChunk, error) {
			warnings <- attempt.Terminate
			return nil, fault.New(fault.Unavailable, "the agent is down")
		}),
	}
	_, err := s.admit(uid, "1", s.nodes[0]).script(consoles.install, func(c *attempt.Config) {
		c.Patience, c.Warnings = time.Hour, warnings
	}).wait()
	wantClass(t, err, fault.Aborted, "cannot be read")
}

func TestRun_WithACommandOnlyWarnsOfAGap(t *testing.T) {
	t.Parallel()
	s, warned := newSite(t), make(chan struct{})
	gap := &oneChunk{chunk: &api.ConsoleChunk{Incomplete: true}}
	j := s.admit(uid, "1", s.nodes[0]).script(gap.install, func(c *attempt.Config) {
		c.WorksIn, c.Work = guests[0], func(ctx context.Context, _ string) (int, error) {
			select {
			case <-warned:
			case <-ctx.Done():
			}
			return 0, ctx.Err()
		}
	})
	s.await("the job warns", func() bool { return j.said("the console of guest") })
	close(warned)
	if result, err := j.wait(); err != nil || result != (attempt.Result{}) {
		t.Errorf("the job has ended with %+v and %v", result, err)
	}
}
