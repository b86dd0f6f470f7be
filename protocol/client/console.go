package client

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Console returns the output of a guest's serial console from its beginning, and then follows it. Old output that the
// node has trimmed is left out. Read reports if there is no such guest. If the node has had no room for some output,
// Read returns an error of the class fault.NoSpace in place of io.EOF.
//
// The reader ends with ctx, and with the guest. Close may be called during a Read, and interrupts it.
func (c *Client) Console(ctx context.Context, cluster, guest string) (io.ReadCloser, error) {
	ctx, cancel := context.WithCancel(ctx)
	stream, err := c.op.Console(ctx, &api.ConsoleRequest{Cluster: cluster, Guest: guest, Follow: true})
	if err != nil {
		cancel()
		return nil, err
	}
	return &console{stream: stream, cancel: cancel}, nil
}

type console struct {
	stream grpc.ServerStreamingClient[api.ConsoleChunk]
	cancel context.CancelFunc
	unread []byte
	err    error // that has ended the stream

	incomplete bool
}

func (c *console) Read(p []byte) (int, error) {
	for len(c.unread) == 0 {
		if c.err != nil {
			return 0, c.err
		}
		var chunk *api.ConsoleChunk
		chunk, c.err = c.stream.Recv()
		c.unread, c.incomplete = chunk.GetData(), c.incomplete || chunk.GetIncomplete()
		if c.incomplete && errors.Is(c.err, io.EOF) {
			c.err = fault.New(fault.NoSpace, "the console may lack output, because its node has had no room for it")
		}
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

func (c *console) Close() error {
	c.cancel()
	return nil
}
