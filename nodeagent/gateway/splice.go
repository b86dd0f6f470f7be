package gateway

import (
	"context"

	"fermata/internal/tcpend"
)

// spliceBytes is the buffer for each direction of a connection.
const spliceBytes = 32 << 10

// plainEnd is the Unix socket of an agent that does not ask for frames. Its writes go straight into the agent's queue,
// and it cannot tell of a reset.
type plainEnd struct{ stream }

func (plainEnd) Wait() error           { return nil }
func (plainEnd) Flush(context.Context) {}

func endOf(s stream) tcpend.End {
	if e, is := s.(tcpend.End); is {
		return e
	}
	return plainEnd{s}
}

func splice(ctx context.Context, guest *guestConn, peer tcpend.End) {
	_ = tcpend.Splice(ctx, guest, peer, spliceBytes) // the peer has got the reset
}
