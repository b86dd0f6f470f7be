package capture

import (
	"context"
	"errors"

	"fermata/imageio/extent"
	"fermata/nodeagent/storage"
)

const (
	// idleDiscount is how many times cheaper it is to store a chunk in idle time than in a checkpoint.
	idleDiscount = 4

	// A chunk that was written before each of busyLooks looks in a row is protected at only one in so many, because
	// each time costs the guest a fault for each of its pages under KVM.
	busyLooks = 4
)

// Lookout finds the memory that a guest has written since a cut, and has left alone for a while. That can be stored
// ahead of the next checkpoint. Nothing that it reads belongs to a cut.
//
// Concurrency: one goroutine at a time. Only Look must be called as Tracker.Arm.
type Lookout struct {
	tracker *Tracker
	since   uint64        // number of that cut
	hidden  func() Hidden // returns the memory that must not be read now
	chunks  [][]watched   // by region; nil before the first look
}

// watched is what a Lookout knows about a chunk.
type watched struct {
	opens   uint32 // chunk.opens at the last look
	busy    uint32 // looks in a row that have found it written
	quiet   uint32 // looks in a row that have not
	regrets uint8  // how often it was written after it had been stored
	due     bool   // it is worth storing
	stored  bool   // since it was last written
}

// pays reports whether a chunk is worth storing when the checkpoint is so many looks away. Without further knowledge,
// one that has been quiet for q looks stays so for l more with the probability q/(q+l). That must exceed
// 1/idleDiscount. Each time that this has proved wrong for the chunk, its quiet time counts half. So it is stored
// at most log2(n) times in n looks.
func (w *watched) pays(left uint32) bool {
	quiet := uint64(w.quiet >> w.regrets)
	return quiet > 0 && quiet*idleDiscount >= quiet+uint64(left)
}

// Lookout returns a Lookout for what is written after the last cut that was kept.
//
// Concurrency: as for Arm.
func (t *Tracker) Lookout(hidden func() Hidden) *Lookout {
	return &Lookout{tracker: t, since: t.base, hidden: hidden}
}

// Look notes what was written since the last look, and protects it again. left is the number of looks until the next
// checkpoint.
//
// Preconditions: no cut is armed or in use.
func (l *Lookout) Look(ctx context.Context, left uint32) error {
	t := l.tracker
	if err := t.Check(); err != nil {
		return err
	}
	for n, r := range t.regions {
		if n == len(l.chunks) {
			l.chunks = append(l.chunks, make([]watched, len(r.chunks)))
		}
		for i := 0; i < len(r.chunks) && ctx.Err() == nil; i++ {
			if err := l.lookAt(chunkRef{r, i}, &l.chunks[n][i], left); err != nil {
				t.fail(err) // it is not known any more which units are protected
				return err
			}
		}
	}
	return context.Cause(ctx)
}

func (l *Lookout) lookAt(ref chunkRef, w *watched, left uint32) error {
	ch := ref.chunk()
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if ch.opens == w.opens && ch.open.empty() {
		w.busy, w.quiet = 0, w.quiet+1
		w.due = ch.touched > l.since && !w.stored && w.pays(left)
		return nil
	}
	if w.stored {
		w.regrets++
	}
	if *w = (watched{opens: ch.opens, busy: w.busy + 1, regrets: w.regrets}); w.busy > busyLooks && w.busy%busyLooks != 0 {
		return nil
	}
	return l.tracker.shut(ref, ch)
}

// Forgive forgets which chunks were stored in vain, because a checkpoint may have used them.
func (l *Lookout) Forgive() {
	for _, chunks := range l.chunks {
		for i := range chunks {
			chunks[i].regrets = 0
		}
	}
}

// Quiet returns up to most bytes of the memory that the last look has found worth storing, as one object for each
// block that has some. All other memory in them counts as zeros.
func (l *Lookout) Quiet(most int64) (objects []Object) {
	for n, chunks := range l.chunks {
		src := &quietSource{lookout: l, region: l.tracker.regions[n], chunks: chunks}
		for i := 0; i < len(chunks) && most > 0; i++ {
			if chunks[i].due && src.readable(i) {
				src.data.Add(src.region.chunkExtent(i))
				most -= chunkBytes
			}
		}
		if !src.data.Empty() {
			objects = append(objects, Object{storage.KindMemory, src.region.name, src})
		}
	}
	return objects
}

// Stored notes that an object of Quiet is in the repository.
func (l *Lookout) Stored(o Object) {
	src := o.Source.(*quietSource)
	for i := range chunksOf(src.data) {
		src.chunks[i].due, src.chunks[i].stored = false, true
	}
}

// quietSource is the repository.Source of the quiet chunks of a block.
type quietSource struct {
	lookout *Lookout
	region  *region
	chunks  []watched
	data    extent.Set
}

func (s *quietSource) Size() int64 { return s.region.size }

func (s *quietSource) Data() extent.Set { return s.data }

// readable reports whether a chunk is as it was at the last look, has arrived, and contains no hidden memory.
func (s *quietSource) readable(i int) bool {
	ch, all := &s.region.chunks[i], s.region.chunkExtent(i)
	ch.mu.Lock()
	same := ch.opens == s.chunks[i].opens
	ch.mu.Unlock()
	return same && s.region.has(all) && !s.lookout.hidden()[s.region.name].Overlaps(all)
}

// ReadAt reads from one chunk. It returns zeros if the guest has written to that meanwhile, perhaps a secret.
func (s *quietSource) ReadAt(p []byte, off int64) (int, error) {
	conn, err := s.region.file.SyscallConn()
	if err != nil {
		return 0, err
	}
	i := int(off / chunkBytes)
	if s.readable(i) {
		// The tracking may end at any time. Control keeps the descriptor's number from being used again.
		closed := conn.Control(func(uintptr) { err = s.region.read(p, off) })
		if err = errors.Join(closed, err); err != nil {
			return 0, err
		}
		if s.readable(i) {
			return len(p), nil
		}
	}
	clear(p)
	return len(p), nil
}
