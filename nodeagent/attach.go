package nodeagent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/consolelog"
	"fermata/nodeagent/seed"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
	"fermata/protocol/login"
)

// recentBytes is how much earlier output an attached console begins with: about a screen, with the prompt.
const recentBytes = 2 << 10

// AttachGuest implements api.NodeServer.
func (s *nodeServer) AttachGuest(stream attach.Stream) error {
	target, err := attach.Target(stream)
	if err != nil {
		return err
	}
	g, err := s.agent.host.Find(target.GetCluster(), target.GetGuest())
	if err != nil {
		return err
	}
	if g.Epoch < target.GetEpoch() {
		return fault.New(fault.Unavailable, "guest %s is left over from an earlier incarnation", g.Spec.GetName())
	}
	first := &api.AttachReply{}
	if target.GetKeys() {
		if first.Keys, err = keysOf(g); err != nil {
			return err
		}
	}
	ctx, cancel := whileAlive(stream.Context(), g)
	defer cancel(nil)
	switch {
	case target.GetConsole():
		err = s.agent.attachConsole(ctx, g, stream, first)
	case target.GetPort() != 0:
		err = s.agent.attachPort(ctx, g, target, stream, first)
	default:
		err = stream.Send(first)
	}
	if target.GetConsole() || err != nil { // the console or the port may have noticed the end before ctx has
		err = cmp.Or(endOf(g), err)
	}
	return cmp.Or(context.Cause(ctx), err)
}

// whileAlive returns a context that ends with the QEMU or the incarnation of g.
func whileAlive(ctx context.Context, g *guest.Guest) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		select {
		case <-ctx.Done():
		case <-g.Machine.Exited():
		case <-g.Over():
		}
		cancel(endOf(g))
	}()
	return ctx, cancel
}

// endOf returns why nobody can stay attached to g, or nil.
func endOf(g *guest.Guest) error {
	what := "was rolled back or stopped"
	select {
	case <-g.Machine.Exited():
		what = "has ended: " + g.Machine.ExitReason()
	default:
		select {
		case <-g.Over():
		default:
			return nil
		}
	}
	err := fault.New(fault.Aborted, "guest %s %s", g.Spec.GetName(), what)
	return fault.WithHint(err, "see fermata cluster show "+g.Cluster)
}

// keysOf returns the keys with which cloud-init has set up a guest.
func keysOf(g *guest.Guest) ([]byte, error) {
	if g.Boot.Seed == "" {
		return nil, fault.WithHint(fault.New(fault.Invalid, "guest %s has no keys for logins", g.Spec.GetName()),
			"give it cloud_init: true, or use your own ssh with fermata ssh --stdio")
	}
	keys, err := seed.ReadFile(g.Boot.Seed, login.SeedFile)
	if err != nil {
		return nil, fmt.Errorf("read the keys of guest %s: %w", g.Spec.GetName(), err)
	}
	return keys, nil
}

// attachConsole takes the output from the console's log. So a slow caller loses none of it, and never stalls the guest.
func (a *Agent) attachConsole(ctx context.Context, g *guest.Guest, stream attach.Stream, first *api.AttachReply) error {
	if _, taken := a.typists.LoadOrStore(g, true); taken {
		return fault.WithHint(fault.New(fault.Busy, "somebody else is attached to the console of guest %s",
			g.Spec.GetName()), "watch it with --follow")
	}
	defer a.typists.Delete(g)
	conn, err := g.Machine.DialKeyboard(ctx)
	if err != nil {
		return guest.MachineFault(err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })() // a stalled caller must not keep it over a rollback
	log, err := openConsole(g)
	if err != nil {
		return err
	}
	defer log.Close()
	info, err := log.Stat()
	if err == nil {
		err = stream.Send(first)
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		err := attach.Feed(stream, typist{conn, typingPatience, cancel})
		if err == nil {
			err = awaitTyped(ctx, conn, typingPatience)
		}
		cancel(cmp.Or(err, io.EOF))
	}()
	req := &api.ConsoleRequest{Guest: g.Spec.GetName(), Offset: uint64(max(0, info.Size()-recentBytes)), Follow: true}
	printed := consolelog.Watch(ctx, g.Machine.ConsolePath())
	err = a.sendConsole(ctx, log, req, printed, func(c *api.ConsoleChunk) error {
		if len(c.GetData()) == 0 {
			return nil
		}
		return stream.Send(&api.AttachReply{Data: c.GetData()})
	})
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	if errors.Is(err, io.EOF) { // the caller has detached
		return nil
	}
	return err
}
