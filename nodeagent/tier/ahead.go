package tier

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"fermata/imageio/pack"
	"fermata/protocol/api"
	"fermata/protocol/round"
)

// ahead is a call of StreamPart that runs beside the Writer of a round.
type ahead struct {
	trail *trail
	last  atomic.Pointer[ending] // nil until the round has stored all

	done  chan struct{} // closed when reply and err are set
	reply *api.KeepPartReply
	err   error
}

// ending is a part, and those of its packs that the partner did not have before the round.
type ending struct {
	part  part
	packs []pack.ID
}

// SendAhead sends the packs of the round that has begun to the partner while they are written, so that little is left
// for Replicate. Storing neither waits for that nor fails with it. The caller must call end, after Replicate or instead
// of it. Without Replicate, the partner keeps nothing.
func (src *Source) SendAhead(ctx context.Context, epoch uint64, t round.Transient) (end func()) {
	src.choosePartner(t)
	ctx, cancel := context.WithCancel(ctx)
	a, files, partner := &ahead{trail: newTrail(), done: make(chan struct{})}, src.files, src.partner
	first := &api.KeepPartRequest{Part: src.emptyPart(epoch, t), Keep: api.TierKeepOf(src.chain.Cluster, keepOf(t))}
	src.ahead = a
	files.trail.Store(a.trail)
	go func() {
		defer close(a.done)
		a.err = src.store.peers.call(ctx, partner, func(ctx context.Context, c api.PartnerClient, alive func()) error {
			stream, err := c.StreamPart(ctx, callOption())
			if err != nil {
				return err
			}
			out := sender{src.store, stream, alive}
			if err = stream.Send(first); err == nil {
				err = a.send(ctx, out)
			}
			a.reply, err = out.answer(err)
			return err
		})
	}()
	return func() {
		src.ahead = nil
		files.trail.Store(nil)
		cancel()
		<-a.done
	}
}

// hasEnded reports whether the call has failed before complete, perhaps long ago.
func (a *ahead) hasEnded() bool {
	select {
	case <-a.done:
		return true
	default:
		return false
	}
}

// complete sends the part, and those of packs that were not written since SendAhead. It returns the partner's answer.
func (a *ahead) complete(p part, packs []pack.ID) (*api.KeepPartReply, error) {
	a.last.Store(&ending{p, packs})
	a.trail.tell()
	<-a.done
	return a.reply, a.err
}

// send sends all messages but the first.
func (a *ahead) send(ctx context.Context, out sender) (err error) {
	sent := map[pack.ID]bool{}
	for err == nil {
		last := a.last.Load() // first: no pack is added after it is set
		switch p := a.trail.take(); {
		case p != nil:
			sent[p.id], err = true, a.follow(ctx, out, p)
		case last == nil:
			err = a.await(ctx, out)
		default:
			left := slices.DeleteFunc(slices.Clone(last.packs), func(id pack.ID) bool { return sent[id] })
			if err := out.packs(left); err != nil {
				return err
			}
			return out.stream.Send(&api.KeepPartRequest{Part: last.part.TierPart})
		}
	}
	return err
}

// follow sends a pack as it grows.
func (a *ahead) follow(ctx context.Context, out sender, p *growingPack) error {
	f, err := os.Open(p.temp)
	if errors.Is(err, fs.ErrNotExist) {
		f, err = os.Open(out.store.packPath(p.id))
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // we have only read from it
	for {
		ended := p.ended.Load() // first, so that rest then finds all bytes
		if err := out.rest(p.id, f); err != nil || ended {
			return err
		}
		if err := a.await(ctx, out); err != nil {
			return err
		}
	}
}

// await waits for news of the trail. That time does not count as the partner's silence.
func (a *ahead) await(ctx context.Context, out sender) error {
	for {
		out.alive()
		select {
		case <-a.trail.news:
			out.alive()
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(silence / 10):
		}
	}
}
