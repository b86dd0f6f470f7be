package joiner

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/nodeagent/filler"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/pages"
	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/descriptor"
	"fermata/vmm/uffd"
)

const (
	chunkBytes = 2 << 20
	// turnBytes is how much is joined while a checkpoint or a rollback may be waiting: some milliseconds of work.
	turnBytes = 4 * chunkBytes
	// Pauses between two looks at memory that has not arrived.
	firstLook, longestLook = 5 * time.Millisecond, 200 * time.Millisecond
	// firstRetry is the pause after a pass in which the kernel has refused a chunk. It doubles each time.
	firstRetry = time.Second
)

// worker joins the pages of one guest.
//
// Concurrency: one goroutine.
type worker struct {
	cluster *guest.Cluster
	guest   *guest.Guest
	pages   *pages.Guest
	pid     int
	blocks  []vmm.Memory

	left    []extent.Set // by block: what is still to be joined
	scratch []byte       // during a pass
	pins    bool         // see mayPin
	refusal error        // the last one in this pass
}

// run makes passes until all is joined, or ctx ends.
func (w *worker) run(ctx context.Context, log hclog.Logger) {
	for _, b := range w.blocks {
		w.left = append(w.left, extent.Of(extent.Extent{Len: int64(b.Size) / chunkBytes * chunkBytes}))
	}
	for pause := firstRetry; ; pause *= 2 {
		err := w.pass(ctx)
		if err == nil {
			w.pages.SetJoined()
			log.Info("memory is on huge pages")
			return
		}
		if wait.For(ctx, pause) != nil { // first, because the end of the guest explains any error
			return
		}
		log.Info("some memory is still on small pages", "reason", err)
	}
}

// pass tries each chunk that is left, in the order in which the filler loads them.
func (w *worker) pass(ctx context.Context) error {
	w.scratch, w.pins, w.refusal = make([]byte, 2*chunkBytes), mayPin(w.pid), nil
	defer func() { w.scratch = nil }()
	for i := range w.blocks {
		for e := range w.left[i].Clone().All() {
			for off := e.Off; off < e.End(); off += turnBytes {
				part := e.Intersect(extent.Extent{Off: off, Len: turnBytes})
				err := wait.Backoff(ctx, firstLook, longestLook, func() (arrived bool, err error) {
					err = w.pages.Join(ctx, func(t pages.Joiner) (err error) {
						if arrived, err = w.arrived(t, i, part); !arrived || err != nil {
							return err
						}
						return w.join(t, i, part)
					})
					return arrived, err
				})
				if err != nil {
					return err
				}
			}
		}
	}
	return w.refusal
}

// arrived reports whether a part of block i can be joined. Without a tracker, all memory must have arrived.
func (w *worker) arrived(t pages.Joiner, i int, part extent.Extent) (bool, error) {
	if !slices.Contains(w.cluster.Guests(), w.guest) { // after a rollback in place, other memory may be excluded
		return false, vmm.ErrGone
	}
	if t != nil {
		return t.Arrived(w.blocks[i].Name, part), nil
	}
	job, err := filler.MemoryDirOf(w.guest.Dir)
	return job == "", err
}

// join joins the chunks in a part of block i. Those without data stay holes.
func (w *worker) join(t pages.Joiner, i int, part extent.Extent) error {
	b := w.blocks[i]
	f, err := os.Open(b.Path)
	if err != nil {
		return err
	}
	data, err := descriptor.Data(f, b.Offset+part.Off, part.Len)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	for off := part.Off; off < part.End(); off += chunkBytes {
		chunk := extent.Extent{Off: off, Len: chunkBytes}
		var err error
		if data.Overlaps(extent.Extent{Off: off - part.Off, Len: chunkBytes}) {
			err = w.joinChunk(t, b, chunk)
		}
		switch {
		case errors.Is(err, unix.ENOMEM): // the next chunk would fail, too
			return err
		case err != nil:
			w.refusal = err
		default:
			w.left[i] = w.left[i].Subtract(extent.Of(chunk))
		}
	}
	return nil
}

func (w *worker) joinChunk(t pages.Joiner, b vmm.Memory, chunk extent.Extent) error {
	if t == nil {
		return uffd.Join(w.pid, uffd.Range{Addr: b.Addr + uint64(chunk.Off), Len: chunkBytes})
	}
	return t.Join(b.Name, chunk.Off, w.scratch, func() bool {
		hidden, _ := w.guest.ExcludedMemory.Now()
		return !w.pins && !hidden[b.Name].Overlaps(chunk)
	})
}
