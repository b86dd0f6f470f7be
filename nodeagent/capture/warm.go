package capture

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/vmm/descriptor"
)

// Warm is memory for a later copy of a guest's memory, populated while the guest runs. The first
// write to a new page costs several times as much as copying the page. In a virtual machine whose
// host reclaims free memory it costs even more.
//
// Concurrency: only one goroutine at a time may use a Warm.
type Warm struct {
	budget *Budget
	taken  int64 // bytes taken from budget
	base   int64 // offset of the guest's memory in its file
	size   int64
	mem    []byte // memory for the copy; nil once the Copy owns it, or after Close
	src    []byte // mapping of the file; nil with a base, as for the memory of a process, which cannot be mapped
}

// Warm prepares a copy of the first size bytes of f, while the guest may run. size must be a
// multiple of the page size.
//
// On error it has released all memory. It returns ErrOverBudget if the copy does not fit.
func (b *Budget) Warm(ctx context.Context, f *os.File, size int64) (*Warm, error) {
	return b.warmAt(ctx, f, 0, size, extent.Set{})
}

// warmAt is Warm for memory from offset base on. Hidden ranges get no room.
func (b *Budget) warmAt(ctx context.Context, f *os.File, base, size int64, hidden extent.Set) (*Warm, error) {
	w, err := b.reserve(f, base, size, hidden)
	if err != nil {
		return nil, err
	}
	data, err := descriptor.Data(f, base, size)
	if err == nil {
		err = eachPiece(ctx, data.Subtract(hidden), func(e extent.Extent) error {
			// Kernels before 5.14 do not support this. The pause is then longer.
			_ = unix.Madvise(w.mem[e.Off:e.End()], unix.MADV_POPULATE_WRITE)
			if w.src != nil {
				_ = unix.Madvise(w.src[e.Off:e.End()], unix.MADV_POPULATE_READ)
			}
			return nil
		})
	}
	if err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

// reserve takes memory from the budget and maps the copy and its source.
func (b *Budget) reserve(f *os.File, base, size int64, hidden extent.Set) (_ *Warm, err error) {
	if size%pageBytes != 0 || size == 0 {
		return nil, fmt.Errorf("copy %d bytes of %s: not whole pages", size, f.Name())
	}
	data, err := descriptor.Data(f, base, size)
	if err != nil {
		return nil, err
	}
	w := &Warm{budget: b, base: base, size: size}
	data = data.Subtract(hidden)
	if err := w.take(data.Bytes(), f); err != nil {
		return nil, err
	}
	if w.mem, err = mapAnonymous(size, data); err == nil && base == 0 {
		w.src, err = mapFile(f, size)
	}
	if err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

// take takes more memory from the budget until w has need bytes.
func (w *Warm) take(need int64, f *os.File) error {
	if need <= w.taken {
		return nil
	}
	if !w.budget.take(need - w.taken) {
		return fmt.Errorf("copy %d bytes of %s: %w", need, f.Name(), ErrOverBudget)
	}
	w.taken = need
	return nil
}

// Copy copies f. The guest must be paused, so that nothing writes to f meanwhile. Hidden ranges are
// not read. The Warm cannot be used again, even after an error.
func (w *Warm) Copy(ctx context.Context, f *os.File, hidden extent.Set) (_ *Copy, err error) {
	defer func() { err = errors.Join(err, w.Close()) }()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	data, err := descriptor.Data(f, w.base, w.size)
	if err != nil {
		return nil, err
	}
	data = data.Subtract(hidden)
	if err := w.take(data.Bytes(), f); err != nil {
		return nil, err
	}
	err = eachPiece(ctx, data, func(e extent.Extent) error {
		if w.src == nil {
			_, err := f.ReadAt(w.mem[e.Off:e.End()], w.base+e.Off)
			return err
		}
		for off := e.Off; off < e.End(); off += pageBytes {
			if p := w.src[off : off+pageBytes]; !isZero(p) {
				copy(w.mem[off:off+pageBytes], p)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	c := &Copy{budget: w.budget, taken: w.taken, mem: w.mem, size: w.size, data: data}
	w.mem, w.taken = nil, 0
	return c, nil
}

// Close frees the memory. It is idempotent.
func (w *Warm) Close() error {
	w.budget.give(w.taken)
	w.taken = 0
	var errs []error
	for _, m := range []*[]byte{&w.mem, &w.src} {
		if *m != nil {
			errs = append(errs, unix.Munmap(*m))
			*m = nil
		}
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("free the buffer of a memory copy: %w", err)
	}
	return nil
}
