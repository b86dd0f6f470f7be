package attempt_test

import (
	"context"
	"io"
	"strings"
	"testing"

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
}

func (o *oneChunk) install(c *attempt.Config) {
	dial := c.Dial
	c.Dial = func(ctx context.Context) (attempt.Conn, error) {
		conn, err := dial(ctx)
		return &oneChunk{Conn: conn, chunk: o.chunk}, err
	}
}

func (o *oneChunk) Console(
	_ context.Context, req *api.ConsoleRequest, _ ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if req.GetOffset() > 0 {
		return &oneChunk{}, nil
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
