package access

import (
	"context"
	"errors"
	"fmt"
	"io"

	"fermata/protocol/api"
	"fermata/protocol/attach"
)

// Dial connects to a TCP port of a guest. With port 0, it only checks that the guest runs.
func Dial(ctx context.Context, op api.OperatorClient, g Guest, port uint16) (*attach.Conn, error) {
	return attach.Dial(ctx, op, &api.AttachTarget{Cluster: g.Cluster, Guest: g.Name, Port: uint32(port)})
}

// Pipe copies in to the guest and the guest's output to out, until that output ends. It goes on reading in until that
// ends or the connection is closed. If in fails, the guest reads a reset.
func Pipe(guest *attach.Conn, in io.Reader, out io.Writer) error {
	go func() { _ = sendInput(guest, in) }() // its errors reach the reader of guest, too
	return receiveOutput(out, guest)
}

// sendInput copies in to the guest, and passes on how in has ended. After an error, the call ends by itself.
func sendInput(guest *attach.Conn, in io.Reader) error {
	for buf := make([]byte, attach.MaxDataBytes); ; {
		n, err := in.Read(buf)
		if _, err := guest.Write(buf[:n]); err != nil {
			return err
		}
		if errors.Is(err, io.EOF) {
			return guest.CloseWrite()
		}
		if err != nil {
			err = fmt.Errorf("read input: %w", err)
			guest.Abort(err)
			return err
		}
	}
}

func receiveOutput(out io.Writer, guest *attach.Conn) error {
	// The struct hides the method with which Copy would bypass the large buffer.
	_, err := io.CopyBuffer(struct{ io.Writer }{out}, guest, make([]byte, attach.MaxDataBytes))
	return err
}
