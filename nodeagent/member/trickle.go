package member

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"

	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// ahead is the memory of a guest that is stored ahead of its next direct checkpoint. That checkpoint reads the memory
// all the same, and takes only leaves that it finds equal.
type ahead struct {
	lookout *capture.Lookout             // guarded by trickle.mu
	blocks  map[string]*repository.Ahead // immutable
}

// of returns what was stored of a block, or nil. a may be nil.
func (a *ahead) of(block string) *repository.Ahead {
	if a == nil {
		return nil
	}
	return a.blocks[block]
}

// watchAhead watches the tracked memory from the last cut that was kept. Unless anew is set, it goes on with the
// memory that it watches already.
func (w *worker) watchAhead(anew bool) (all []*ahead) {
	for _, g := range w.rounds.cluster.Guests() {
		t := w.tracked[g.Spec.Name]
		if t == nil {
			continue
		}
		if t.ahead == nil || anew {
			t.ahead = &ahead{blocks: map[string]*repository.Ahead{}, lookout: t.tracker.Lookout(func() capture.Hidden {
				hidden, _ := g.ExcludedMemory.Now()
				return hidden
			})}
			for _, m := range g.Machine.Memory() {
				t.ahead.blocks[m.Name] = &repository.Ahead{}
			}
		}
		all = append(all, t.ahead)
	}
	return all
}

// trickle stores the quiet memory of a cluster's guests. It works beside the worker, so that no round waits for it.
type trickle struct {
	mu     sync.Mutex // held during a call; never waited for
	guests []*ahead   // at the last look; guarded by mu
	epoch  uint64     // for which the index was refreshed; guarded by mu
}

// trickling calls work while nothing else uses the trickle of a cluster, and returns the bytes that then remain.
func trickling(c *guest.Cluster, work func(*trickle) error) (backlog int64, err error) {
	r, ok := c.Rounds().(*Rounds)
	if !ok {
		return 0, nil
	}
	t := &r.trickle
	if !t.mu.TryLock() {
		return 0, fault.New(fault.Busy, "memory of cluster %s is still being stored ahead", c.Name)
	}
	defer t.mu.Unlock()
	if err := work(t); err != nil {
		return 0, err
	}
	for _, g := range t.guests {
		for _, o := range g.lookout.Quiet(math.MaxInt64) {
			backlog += o.Data().Bytes()
		}
	}
	return backlog, nil
}

// LookAhead returns how many bytes of a cluster's memory are worth storing; see capture.Lookout.Look. It finds none
// during a long round.
func (n *Node) LookAhead(ctx context.Context, c *guest.Cluster, left uint32) (backlog int64, err error) {
	return trickling(c, func(t *trickle) (err error) {
		t.guests = nil
		patience, cancel := context.WithTimeout(ctx, askPatience)
		defer cancel()
		_ = wait.Until(patience, roundTick/5, func() (looked bool, _ error) {
			askWorker(patience, c, func(w *worker) {
				looked, t.guests = true, w.watchAhead(false)
				for _, g := range t.guests {
					err = errors.Join(err, g.lookout.Look(ctx, left))
				}
			})
			return looked, nil
		})
		return err
	})
}

// StoreAhead stores up to most bytes of what LookAhead has found, in packs of a round that is never committed.
func (n *Node) StoreAhead(ctx context.Context, c *guest.Cluster, epoch uint64, most int64) (backlog int64, err error) {
	return trickling(c, func(t *trickle) error {
		repo, err := n.Storage.Within(ctx)
		if err != nil {
			return err
		}
		if t.epoch != epoch {
			if err := repo.RefreshFor(ctx, manifest.Round{Cluster: c.Name, Epoch: epoch}); err != nil {
				return err
			}
			for _, g := range t.guests {
				g.lookout.Forgive()
			}
			t.epoch = epoch
		}
		writer, err := repo.NewWriter(repository.WriterConfig{Cluster: c.Name, Epoch: epoch, Node: n.Host.Node})
		if err != nil {
			return err
		}
		if err = t.store(ctx, writer, most, n.Pacer.Spare); errors.Is(err, repository.ErrPackMissing) {
			t.epoch = 0 // a sweep has probably removed more than that one
		}
		return errors.Join(err, writer.Abort())
	})
}

func (t *trickle) store(ctx context.Context, w *repository.Writer, most int64, pace func(func() error) error) error {
	var notes []func() // to be made when the packs are durable
	for _, g := range t.guests {
		for _, o := range g.lookout.Quiet(most) {
			image, err := w.PutImage(ctx, o.Source, repository.PutOptions{Fingerprint: true, Background: pace})
			if err != nil {
				return fmt.Errorf("store memory %s ahead: %w", o.Name, err)
			}
			most -= o.Data().Bytes()
			notes = append(notes, func() {
				g.blocks[o.Name].Add(image)
				g.lookout.Stored(o)
			})
		}
	}
	if _, err := w.Finish(ctx); err != nil {
		return err
	}
	for _, note := range notes {
		note()
	}
	return nil
}
