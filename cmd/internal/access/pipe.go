package access

import (
	"context"
	"io"

	"fermata/protocol/api"
	"fermata/protocol/attach"
)

// Dial connects to a TCP port of a guest. With port 0, it only checks that the guest runs.
func Dial(ctx context.Context, op api.OperatorClient, g Guest, port uint16) (*attach.Conn, error) {
	return attach.Dial(ctx, op, &api.AttachTarget{Cluster: g.Cluster, Guest: g.Name, Port: uint32(port)})
}

// Pipe copies in to the guest and the guest's output to out, until that output ends. It goes on reading in until that
// ends or the connection is closed.
func Pipe(guest *attach.Conn, in io.Reader, out io.Writer) error {
	// The structs hide the methods with which Copy would bypass the large buffers.
	go func() {
		// Errors of the call reach the reader below.
		_, _ = io.CopyBuffer(guest, struct{ io.Reader }{in}, make([]byte, attach.MaxDataBytes))
		_ = guest.CloseWrite()
	}()
	_, err := io.CopyBuffer(struct{ io.Writer }{out}, guest, make([]byte, attach.MaxDataBytes))
	return err
}
