package gateway

import (
	"context"

	"fermata/internal/tcpend"
)

// spliceBytes is the buffer for each direction of a connection.
const spliceBytes = 32 << 10

// plainEnd is the Unix socket of an older agent, which sends bare bytes. It has no way to signal a reset, and nothing
// to flush, because a write goes straight into the agent's queue.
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
