package attempt_test

import (
	"context"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/protocol/api"
)

// hesitant is a connection on which each console stops in the middle of a line.
type hesitant struct {
	attempt.Conn
	read func() // is called when that part has been taken
}

func (h hesitant) Console(
	ctx context.Context, req *api.ConsoleRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	stream, err := h.Conn.Console(ctx, req, options...)
	return &begunLine{ServerStreamingClient: stream, read: h.read, sent: req.GetOffset() > 0}, err
}

type begunLine struct {
	grpc.ServerStreamingClient[api.ConsoleChunk] // ends with the guest
	read                                         func()
	sent                                         bool
}

func (l *begunLine) Recv() (*api.ConsoleChunk, error) {
	if !l.sent {
		l.sent = true
		return &api.ConsoleChunk{Data: []byte("energy = -76")}, nil
	}
	l.read()
	for {
		if _, err := l.ServerStreamingClient.Recv(); err != nil {
			return nil, err
		}
	}
}

func TestRun_WritesTheLineThatALastCheckpointCuts(t *testing.T) {
	t.Parallel()
	s, read := newSite(t), make(chan struct{})
	var out strings.Builder
	once := sync.OnceFunc(func() { close(read) })
	hesitating := through(func(conn attempt.Conn) attempt.Conn { return hesitant{conn, once} })
	j := s.admit(uid, "1", s.nodes[0]).script(hesitating, func(c *attempt.Config) { c.Console = &out }).running()
	<-read
	if j.preempt(); !strings.Contains(out.String(), "energy = -76\n") {
		t.Errorf("the output is %q", &out)
	}
}
