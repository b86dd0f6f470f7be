package guest

import (
	"bufio"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"fermata/protocol/guestport"
	"fermata/protocol/wait"
)

// toolRetry is the time between two attempts to connect to a guest's port.
const toolRetry = time.Second

// toolPause limits the rate of changes that a guest can request: each costs the node a durable
// journal record and a query to the monitor.
const toolPause = 20 * time.Millisecond

// toolBudget bounds the time for one request of a guest, so that a hanging monitor does not block
// the port for ever.
const toolBudget = 10 * time.Second

// OpenTool starts to serve the program in a guest that excludes memory from checkpoints, if the
// guest has a port for it.
func (h *Host) OpenTool(c *Cluster, g *Guest) {
	if !g.Spec.GetGuestTool() {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { h.serveTool(ctx, c, g) })
	g.endTool = func() {
		cancel()
		serving.Wait()
	}
}

// CloseTool stops what OpenTool started and waits for it. It is idempotent.
func (g *Guest) CloseTool() {
	if g.endTool != nil {
		g.endTool()
	}
}

// serveTool answers requests of the program in a guest until the guest's machine exits or ctx ends.
func (h *Host) serveTool(ctx context.Context, c *Cluster, g *Guest) {
	var watch sync.WaitGroup
	defer watch.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watch.Go(func() {
		select {
		case <-g.Machine.Exited():
			cancel()
		case <-ctx.Done():
		}
	})
	log := h.Log.With("cluster", g.Cluster, "guest", g.Spec.Name)
	_ = wait.Until(ctx, toolRetry, func() (bool, error) { // ends only with ctx
		conn, err := g.Machine.DialTool(ctx)
		if err == nil {
			err = converse(ctx, conn, func(req *guestport.Request) guestport.Reply {
				ctx, cancel := context.WithTimeout(ctx, toolBudget)
				defer cancel()
				reply := g.ExcludedMemory.answer(ctx, c.Record().Epoch, req)
				if req.Do != guestport.Status {
					time.Sleep(toolPause)
					log.Info("guest has asked to change its excluded memory", "do", req.Do, "ranges", len(req.Ranges), "error", reply.Error)
				}
				return reply
			})
		}
		if ctx.Err() == nil {
			log.Debug("connection to the guest's tool ended", "error", err)
		}
		return false, nil
	})
}

// converse answers the requests on a connection until it or ctx ends, then closes it.
func converse(ctx context.Context, conn net.Conn, answer func(*guestport.Request) guestport.Reply) error {
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	defer conn.Close()
	r := guestport.NewReader(conn)
	for {
		reply, err := one(r, answer)
		if err != nil {
			return err
		}
		if err := guestport.Write(conn, reply); err != nil {
			return err
		}
	}
}

// one reads a request and returns the reply. A line that is not JSON gets a reply with an error.
func one(r *bufio.Reader, answer func(*guestport.Request) guestport.Reply) (guestport.Reply, error) {
	var req guestport.Request
	err := guestport.Read(r, &req)
	if errors.Is(err, guestport.ErrNoJSON) {
		return guestport.Reply{Error: err.Error()}, nil
	}
	if err != nil {
		return guestport.Reply{}, err
	}
	return answer(&req), nil
}
