// Package capture captures a guest's memory and disks as they were at one instant, and makes them
// readable for the repository while the guest keeps running.
//
// A Volume is a part of the guest that can be captured. While the guest is paused, the Volume fixes
// an Instant, which is read afterwards. There are two kinds of Volume:
//
//   - A Tracker captures memory live. It write-protects the memory and saves the old content of a page
//     before the guest changes it. The pause does not grow with the size of memory.
//   - A Copier copies memory or a disk during the pause.
//
// Both take memory from the node's Budget. If a copy does not fit into it, the data is stored
// directly from its source, and the guest stays paused until then. If the old content of pages does
// not fit, it is spilled to the node's disk. Failing that, a guest that writes waits until the page has been read.
//
// # Live capture in a round
//
// From the step prepare on, the kernel reports the first write to each page (userfaultfd; QEMU creates the
// descriptor, and only the agent holds it). At save-memory, the agent copies the memory written since then or, if
// that is too much, protects it again. From resume until persist has read a page, a write first saves the page's
// old contents. Each vCPU gets a thread for these faults, up to 16. For a sequential writer, the step grows from 16
// KiB to 2 MiB, and the agent saves the next 8 MiB ahead of it. On huge pages, every step is a whole page.
//
// The protection stays in place between rounds. A write lifts it from a chunk of 2 MiB, and the next round reads
// only these chunks. A full checkpoint reads everything. So does an audit, which fails if a chunk has changed
// without a recorded write. Between frequent cuts, a write lifts it from a few pages only; see Tracker.SetFine.
//
// The kernel can drop a page's protection without notice, as when a balloon inflates. So the agent reads the page
// tables while the guest runs. In anonymous memory, a loss before prepare counts as a write. Any other loss that
// may affect the image fails the round. So does a balloon that inflates in shared memory, where pages stay
// protected.
//
// If the agent dies, the kernel drops the protection and wakes the threads that wait for it. If the agent hangs,
// the watchdog does the same (UFFDIO_UNREGISTER) after five seconds, or after the pause budget plus two seconds if
// that is shorter. If the agent notices this before a round, the image is a full one. It checks again before it
// declares an image complete, and otherwise fails the round.
package capture

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/vmm/descriptor"
)

// Copy is a copy of a file that holds a guest's memory block or a disk overlay. Holes and zero
// pages take no memory.
//
// Concurrency: several goroutines may call ReadAt, but not concurrently with Close.
type Copy struct {
	budget *Budget
	taken  int64  // bytes taken from budget
	mem    []byte // nil after Close
	size   int64
	data   extent.Set // page-aligned ranges that may contain something other than zeros
}

var _ io.ReaderAt = (*Copy)(nil)

// CopyMemory copies the first size bytes of a guest's memory file through a mapping. size must be a
// multiple of the page size. The guest must be paused, so that nothing writes to f meanwhile.
// Hidden ranges are not read; they become holes in the copy. Warm makes copying several times
// faster if it is called in advance.
//
// On error it has released all memory.
func (b *Budget) CopyMemory(ctx context.Context, f *os.File, size int64, hidden extent.Set) (*Copy, error) {
	w, err := b.reserve(f, 0, size, hidden)
	if err != nil {
		return nil, err
	}
	return w.Copy(ctx, f, hidden)
}

// CopyFile copies size bytes of a file from offset base on, under the same conditions as
// CopyMemory. It reads the file instead of mapping it. A disk overlay must not be mapped, because a
// disk error would then kill the whole process with SIGBUS.
func (b *Budget) CopyFile(ctx context.Context, f *os.File, base, size int64, hidden extent.Set) (*Copy, error) {
	return b.copy(ctx, f, base, size, hidden, func(dst []byte, data extent.Set) error {
		return eachPiece(ctx, data, func(e extent.Extent) error {
			if _, err := f.ReadAt(dst[e.Off:min(e.End(), size)], base+e.Off); err != nil {
				return fmt.Errorf("copy %s: %w", f.Name(), err)
			}
			return nil
		})
	})
}

// copy reserves memory for a copy and lets fill write the data into it.
func (b *Budget) copy(ctx context.Context, f *os.File, base, size int64, hidden extent.Set, fill func(dst []byte, data extent.Set) error) (_ *Copy, err error) {
	if size == 0 {
		return &Copy{}, nil
	}
	if err := ctx.Err(); err != nil {
		return nil, context.Cause(ctx)
	}
	data, err := descriptor.Data(f, base, size)
	if err != nil {
		return nil, err
	}
	data = data.Subtract(hidden)
	need := data.Bytes()
	if !b.take(need) {
		return nil, fmt.Errorf("copy %d bytes of %s: %w", need, f.Name(), ErrOverBudget)
	}
	c := &Copy{budget: b, taken: need, size: size, data: data}
	if c.mem, err = mapAnonymous((size+pageBytes-1)&^(pageBytes-1), data); err == nil {
		err = fill(c.mem, data)
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// eachPiece splits data into pieces and calls f for them on all processors, until all are done, one
// fails or ctx ends.
func eachPiece(ctx context.Context, data extent.Set, f func(extent.Extent) error) error {
	// pieceBytes is the size of a piece. It is large enough to make the cost of distribution
	// negligible, and small enough to keep all workers busy to the end and to stop within
	// milliseconds.
	const pieceBytes = 4 << 20
	g, ctx := errgroup.WithContext(ctx)
	pieces := make(chan extent.Extent, 64)
	for range runtime.GOMAXPROCS(0) {
		g.Go(func() error {
			for e := range pieces {
				if err := f(e); err != nil {
					return err
				}
			}
			return nil
		})
	}
	g.Go(func() error {
		defer close(pieces)
		for e := range data.All() {
			for off := e.Off; off < e.End(); off += pieceBytes {
				select {
				case pieces <- extent.Extent{Off: off, Len: min(pieceBytes, e.End()-off)}:
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			}
		}
		return nil
	})
	return g.Wait()
}

// Size returns the size of the copied file, including holes, in bytes.
func (c *Copy) Size() int64 { return c.size }

// Data returns the ranges that may contain something other than zeros.
func (c *Copy) Data() extent.Set { return c.data }

// Lend implements repository.Lender, so that the repository need not copy data that is in memory
// already. The bytes stay valid until Close.
func (c *Copy) Lend(off int64, n int) ([]byte, error) {
	if off < 0 || n < 0 || off+int64(n) > c.size {
		return nil, fmt.Errorf("lend [%d,+%d) of a copy of %d bytes: %w", off, n, c.size, io.ErrUnexpectedEOF)
	}
	return c.mem[off:][:n:n], nil
}

// ReadAt implements io.ReaderAt.
func (c *Copy) ReadAt(p []byte, off int64) (int, error) {
	if off < 0 || off >= c.size {
		return 0, io.EOF
	}
	n := copy(p, c.mem[off:c.size])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// Close frees the copy. It is idempotent.
func (c *Copy) Close() error {
	if c.budget != nil {
		c.budget.give(c.taken)
		c.budget = nil
	}
	if c.mem == nil {
		return nil
	}
	mem := c.mem
	c.mem = nil
	if err := unix.Munmap(mem); err != nil {
		return fmt.Errorf("free memory copy: %w", err)
	}
	return nil
}
