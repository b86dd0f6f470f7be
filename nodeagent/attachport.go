package nodeagent

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"fermata/nodeagent/guest"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// lossLook is the time between two looks at whether a guest has lost a connection.
const lossLook = time.Second

func (a *Agent) attachPort(
	ctx context.Context, g *guest.Guest, to *api.AttachTarget, stream attach.Stream, first *api.AttachReply,
) error {
	conn, err := a.wire.Connect(ctx, to)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	first.Udp = to.GetUdp()
	return servePort(ctx, g, stream, first, conn)
}

// servePort carries a connection that g has just accepted. A guest that is reset or has failed has lost it, but says so
// only if it boots again. Silence alone never ends the connection, because the guest may be paused or slow.
func servePort(
	ctx context.Context, g *guest.Guest, stream attach.Stream, first *api.AttachReply, conn attach.Duplex,
) error {
	resets := g.Machine.Resets().Count
	first.TakesEnd = true
	if err := stream.Send(first); err != nil {
		return err
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	output := &watchedOutput{Duplex: conn}
	watching.Go(func() {
		var loss error // at the previous look, so that output from before it has had time to arrive
		for before := output.steps.Load(); wait.For(ctx, lossLook) == nil; {
			now := output.steps.Load()
			if loss != nil && now == before && now%2 == 1 { // the caller has got all output
				cancel(loss)
			}
			before, loss = now, lossOf(g, resets)
		}
	})
	err := attach.Serve(ctx, stream, output)
	if errors.Is(err, syscall.ECONNRESET) {
		return cmp.Or(lossOf(g, resets), fault.WithHint(err, "if the guest has rebooted, "+seeConsole(g)))
	}
	return err
}

// lossOf returns why g has lost the connections that it had after so many resets, or nil.
func lossOf(g *guest.Guest, resets uint64) error {
	if why := g.Failure(); why != "" {
		return fault.WithHint(fault.New(fault.Aborted, "guest %s has stopped: %s", g.Spec.GetName(), why), seeConsole(g))
	}
	if g.Machine.Resets().Count > resets {
		return fault.WithHint(fault.New(fault.Unknown, "guest %s has rebooted or was reset", g.Spec.GetName()), seeConsole(g))
	}
	return nil
}

func seeConsole(g *guest.Guest) string {
	return "see fermata cluster console " + g.Cluster + " " + g.Spec.GetName()
}

// watchedOutput counts the reads of a guest's output. So one can tell a silent guest from a reader that is held up.
type watchedOutput struct {
	attach.Duplex
	steps atomic.Uint64 // grows; odd during a Read, and once the output has ended
}

func (w *watchedOutput) Read(p []byte) (int, error) {
	w.steps.Add(1)
	n, err := w.Duplex.Read(p)
	if err == nil {
		w.steps.Add(1)
	}
	return n, err
}
