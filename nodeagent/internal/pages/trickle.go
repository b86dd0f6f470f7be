package pages

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"

	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/protocol/fault"
)

// ahead is the memory of a guest that is stored ahead of its next direct checkpoint. That checkpoint reads the memory
// all the same, and takes only leaves that it finds equal.
type ahead struct {
	blocks map[string]*repository.Ahead // immutable
	user   *Trickle                     // nil before the first look; guarded by the guest's turn

	// user.mu guards these:
	lookout *capture.Lookout
	hidden  func() capture.Hidden
}

// newAhead watches memory from the last cut that was kept.
func newAhead(t Tracker) *ahead {
	a := &ahead{blocks: map[string]*repository.Ahead{}}
	a.lookout = t.Lookout(func() capture.Hidden { return a.hidden() })
	for _, block := range t.Blocks() {
		a.blocks[block] = &repository.Ahead{}
	}
	return a
}

// Trickle stores the quiet memory of the guests of one incarnation. No round waits while it does. The zero value is
// ready. Its methods return the bytes that remain to be stored.
//
// Concurrency: it refuses a call while another is in progress.
type Trickle struct {
	mu     sync.Mutex // held during a call; never waited for
	guests []*ahead   // at the last look; guarded by mu
	epoch  uint64     // for which the index was refreshed; guarded by mu
}

// Watched is a guest, with the memory that must not be read at present.
type Watched struct {
	*Guest
	Hidden func() capture.Hidden
}

func (t *Trickle) alone(work func() error) (backlog int64, err error) {
	if !t.mu.TryLock() {
		return 0, fault.New(fault.Busy, "memory of the cluster is still being stored ahead")
	}
	defer t.mu.Unlock()
	if err := work(); err != nil {
		return 0, err
	}
	for _, g := range t.guests {
		for _, o := range g.lookout.Quiet(math.MaxInt64) {
			backlog += o.Data().Bytes()
		}
	}
	return backlog, nil
}

// Look finds the memory that is worth storing; see capture.Lookout.Look. It finds none during a long round.
func (t *Trickle) Look(ctx context.Context, guests []Watched, left uint32) (backlog int64, err error) {
	return t.alone(func() (all error) {
		t.guests = nil
		for _, g := range guests {
			err := g.betweenRounds(ctx, func() error {
				if g.tracker == nil {
					return nil
				}
				if g.ahead == nil || g.ahead.user != nil && g.ahead.user != t {
					g.ahead = newAhead(g.tracker)
				}
				g.ahead.user, g.ahead.hidden, t.guests = t, g.Hidden, append(t.guests, g.ahead)
				return g.ahead.lookout.Look(ctx, left)
			})
			if errors.Is(err, errInRound) || errors.Is(err, errClosed) {
				break
			}
			all = errors.Join(all, err)
		}
		return all
	})
}

// Store stores up to most bytes of what Look has found, in packs of a round that is never committed.
func (t *Trickle) Store(
	ctx context.Context, repo *repository.Repository, to repository.WriterConfig, most int64,
	pace func(func() error) error,
) (backlog int64, err error) {
	return t.alone(func() error {
		if t.epoch != to.Epoch {
			if err := repo.Update(ctx, repository.Holder{Cluster: to.Cluster, Node: to.Node}); err != nil {
				return err
			}
			for _, g := range t.guests {
				g.lookout.Forgive()
			}
			t.epoch = to.Epoch
		}
		writer, err := repo.NewWriter(to)
		if err != nil {
			return err
		}
		if err = t.store(ctx, writer, most, pace); errors.Is(err, repository.ErrPackMissing) {
			t.epoch = 0 // a sweep has probably removed more than that one
		}
		return errors.Join(err, writer.Abort())
	})
}

func (t *Trickle) store(ctx context.Context, w *repository.Writer, most int64, pace func(func() error) error) error {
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
