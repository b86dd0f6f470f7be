package remote

import (
	"context"
	"sync/atomic"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// silence is the time after which a browser that gives up on a page is a sign that the leader has vanished.
const silence = 15 * time.Second

// Browser passes the requests of a browser to the leader. It connects again after a failure, so it follows a new
// leader and a renewed certificate.
//
// Concurrency: safe for use by several goroutines.
type Browser struct {
	Target func() (Target, error)

	conn atomic.Pointer[Conn]
}

// Browse makes the call of that name.
func (b *Browser) Browse(ctx context.Context, req *api.BrowseRequest) (*api.BrowseReply, error) {
	conn, err := b.connect(ctx)
	if err != nil {
		return nil, err
	}
	begun := time.Now()
	reply, err := conn.Browse(ctx, req)
	movedOn := ctx.Err() != nil && (req.GetPost() || time.Since(begun) < silence)
	if err != nil && !movedOn && fault.ClassOf(err) != fault.Invalid && b.conn.CompareAndSwap(conn, nil) {
		_ = conn.Close() // err says more
	}
	return reply, err
}

func (b *Browser) connect(ctx context.Context) (*Conn, error) {
	for {
		if conn := b.conn.Load(); conn != nil {
			return conn, nil
		}
		target, err := b.Target()
		if err != nil {
			return nil, err
		}
		conn, err := Dial(ctx, target)
		if err != nil {
			return nil, err
		}
		if !b.conn.CompareAndSwap(nil, conn) {
			_ = conn.Close() // another request was faster
		}
	}
}

// Close ends the connection.
func (b *Browser) Close() error {
	if conn := b.conn.Swap(nil); conn != nil {
		return conn.Close()
	}
	return nil
}
