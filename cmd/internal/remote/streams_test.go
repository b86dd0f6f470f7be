package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

var errBroken = fault.New(fault.Unknown, "the connection has broken")

// scripted is a stream that has some messages, and then ends with an error. Without one, it falls silent.
type scripted[M any] struct {
	grpc.ClientStream
	ctx      context.Context
	messages []*M
	end      error
}

func (s *scripted[M]) Recv() (m *M, _ error) {
	if len(s.messages) > 0 {
		m, s.messages = s.messages[0], s.messages[1:]
		return m, nil
	}
	if s.end != nil {
		return nil, s.end
	}
	<-s.ctx.Done()
	return nil, s.ctx.Err()
}

func TestAwait_OnlyAResultIsASuccess(t *testing.T) {
	step, result := &api.Event{Step: "cut"}, &api.Event{Result: &api.Event_Checkpoint{}}
	for name, c := range map[string]struct {
		result bool
		end    error
		want   fault.Class
	}{
		"whole":                   {true, io.EOF, fault.None},
		"broken after the result": {true, errBroken, fault.None},
		"silent after the result": {true, nil, fault.None},
		"ended without a result":  {false, io.EOF, fault.Unknown},
		"failed":                  {false, fault.New(fault.NoSpace, "full"), fault.NoSpace},
	} {
		synctest.Test(t, func(t *testing.T) {
			stream := &scripted[api.Event]{messages: []*api.Event{step}, end: c.end}
			if c.result {
				stream.messages = append(stream.messages, result)
			}
			shown := ""
			got, err := Operation(func(ctx context.Context) (Events, error) {
				stream.ctx = ctx
				return stream, nil
			}).Await(t.Context(), func(e *api.Event) { shown += "<" + e.GetStep() + ">" })
			if fault.ClassOf(err) != c.want || (got == result) != c.result || shown != "<cut>" {
				t.Errorf("%s: result %v, %v, after the progress %s", name, got, err, shown)
			}
			if stream.ctx.Err() == nil {
				t.Errorf("%s: the stream has not been freed", name)
			}
		})
	}
}

type oneConsole struct {
	api.OperatorClient
	stream *scripted[api.ConsoleChunk]
}

func (c oneConsole) Console(
	ctx context.Context, _ *api.ConsoleRequest, _ ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	c.stream.ctx = ctx
	return c.stream, nil
}

func TestReadConsole_KnowsWhereToContinue(t *testing.T) {
	for name, c := range map[string]struct {
		offsets       [2]uint64
		end, own, err error // of the stream, of the reader, and the result
		seen          string
		next          uint64
	}{
		"whole":           {offsets: [2]uint64{10, 12}, end: io.EOF, seen: "0ab0c", next: 13},
		"trimmed":         {offsets: [2]uint64{15, 20}, end: io.EOF, seen: "5ab3c", next: 21},
		"without offsets": {end: io.EOF, seen: "0ab0c", next: 13},
		"broken":          {offsets: [2]uint64{10, 12}, end: errBroken, err: errBroken, seen: "0ab0c", next: 13},
		"reader fails":    {offsets: [2]uint64{10, 12}, own: io.EOF, err: io.EOF, seen: "0ab", next: 12},
	} {
		op := oneConsole{stream: &scripted[api.ConsoleChunk]{end: c.end, messages: []*api.ConsoleChunk{
			{Data: []byte("ab"), Offset: c.offsets[0]}, {Data: []byte("c"), Offset: c.offsets[1]},
		}}}
		seen := ""
		next, err := ReadConsole(t.Context(), op, &api.ConsoleRequest{Offset: 10}, func(p []byte, gap Gap) error {
			seen += fmt.Sprintf("%d%s", gap.Skipped, p)
			return c.own
		})
		if seen != c.seen || next != c.next || !errors.Is(err, c.err) || op.stream.ctx.Err() == nil {
			t.Errorf("%s: %q up to %d, %v; want %q up to %d, %v, and a freed stream",
				name, seen, next, err, c.seen, c.next, c.err)
		}
	}
}

func TestReadSavedConsole_IgnoresThePresentConsoleOfAnOlderAgent(t *testing.T) {
	for savedIn, want := range map[uint64]string{7: "ab", 0: ""} {
		chunks := []*api.ConsoleChunk{{Data: []byte("ab"), SavedIn: savedIn}}
		op, got := oneConsole{stream: &scripted[api.ConsoleChunk]{end: io.EOF, messages: chunks}}, ""
		err := ReadSavedConsole(t.Context(), op, "c", "g", 9, func(c *api.ConsoleChunk) error {
			got += string(c.GetData())
			return nil
		})
		if got != want || err != nil {
			t.Errorf("a chunk that was saved in epoch %d: read %q, %v; want %q", savedIn, got, err, want)
		}
	}
}
