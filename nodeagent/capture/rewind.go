package capture

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
)

// Written returns the chunks of a block that may differ from the last cut that was kept. While the guest runs, the
// result is only an estimate. It is exact if the guest is paused and Settle has been called since.
//
// Concurrency: as for Arm.
func (t *Tracker) Written(block string) (extent.Set, error) {
	r, err := t.region(block)
	if err == nil && t.base == 0 {
		err = errors.New("no cut was kept")
	}
	if err != nil {
		return extent.Set{}, err
	}
	var written extent.Set
	for i := range r.chunks {
		ch := &r.chunks[i]
		ch.mu.Lock()
		if ch.touched > t.base {
			written.Add(r.chunkExtent(i))
		}
		ch.mu.Unlock()
	}
	return written.Union(t.hidden[block].RoundOut(chunkBytes)).Within(extent.Extent{Len: r.size}), t.Check()
}

// Settle counts memory as written that has lost its protection.
//
// Preconditions: no cut is in use.
func (t *Tracker) Settle(ctx context.Context) error { return t.openExposed(ctx) }

// PutBack gives a part of a block the content want. It writes only pages that differ, and returns their size. scratch
// must be as large as want.
//
// Preconditions: the guest is paused, and no cut is in use. Several goroutines may put back different parts.
func (t *Tracker) PutBack(ctx context.Context, block string, off int64, want, scratch []byte) (put int64, err error) {
	r, err := t.region(block)
	if err != nil {
		return 0, err
	}
	have := scratch[:len(want)]
	if err := r.await(ctx, extent.Extent{Off: off, Len: int64(len(want))}); err != nil {
		return 0, err
	}
	if err := r.read(have, off); err != nil {
		return 0, err
	}
	differs := func(at int) bool { return !bytes.Equal(have[at:at+pageBytes], want[at:at+pageBytes]) }
	for at := 0; at < len(want); at += pageBytes {
		first := at
		for at < len(want) && differs(at) {
			at += pageBytes
		}
		if err := t.store(r.addr+uint64(off)+uint64(first), want[first:at]); err != nil {
			return put, fmt.Errorf("write memory %s at %d: %w", block, off+int64(first), err)
		}
		put += int64(at - first)
	}
	return put, nil
}

// store writes through the process's own mapping, which works for every kind of memory. New pages then count for the
// process's control group, and come from its NUMA node. The write faults like one of the guest.
func (t *Tracker) store(addr uint64, data []byte) error {
	for len(data) > 0 {
		local := unix.Iovec{Base: &data[0]}
		local.SetLen(len(data))
		remote := unix.RemoteIovec{Base: uintptr(addr), Len: len(data)}
		n, err := unix.ProcessVMWritev(t.pid, []unix.Iovec{local}, []unix.RemoteIovec{remote}, 0)
		if err != nil {
			return os.NewSyscallError("process_vm_writev", err)
		}
		addr, data = addr+uint64(n), data[n:]
	}
	return nil
}

// Rebase is Begin for a Tracker that is in use: the present content counts as a cut that was kept.
//
// Preconditions: the guest is paused, and no cut is in use.
func (t *Tracker) Rebase(ctx context.Context) error {
	t.serving.Lock() // a fault that was read before the pause may still open a chunk; see enter
	t.base, t.hidden = t.cuts.Add(1), nil
	t.serving.Unlock()
	t.inPause = 0
	return errors.Join(t.protectOpen(ctx), t.Check())
}

func (t *Tracker) region(block string) (*region, error) {
	i := slices.IndexFunc(t.regions, func(r *region) bool { return r.name == block })
	if i < 0 {
		return nil, fmt.Errorf("memory %s is not tracked", block)
	}
	return t.regions[i], nil
}
