package kernelnet

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// table is the map of slots in this process's memory, so that a cut needs no system call for its numbers. It is
// unmapped when it becomes unreachable, so a late call cannot fault.
type table struct{ words []atomic.Int64 }

func mapTable(slots *ebpf.Map) (*table, error) {
	size := int(slots.MaxEntries()) * slotBytes
	memory, err := unix.Mmap(slots.FD(), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map the counters: %w", err)
	}
	// Why unsafe: the kernel changes these words, so only atomic operations will do. Why safe: the mapping is aligned
	// to a page, has this size, and outlives every use.
	t := &table{words: unsafe.Slice((*atomic.Int64)(unsafe.Pointer(&memory[0])), size/8)}
	runtime.AddCleanup(t, func(memory []byte) { _ = unix.Munmap(memory) }, memory)
	return t, nil
}

// slot holds the numbers of one card or peer.
type slot struct {
	table *table
	index uint32
}

func (s slot) word(f field) *atomic.Int64 { return &s.table.words[(int(s.index)*slotBytes+int(f))/8] }

func (s slot) load(f field) int64 {
	defer runtime.KeepAlive(s.table)
	return s.word(f).Load()
}

func (s slot) store(f field, n int64) {
	defer runtime.KeepAlive(s.table)
	s.word(f).Store(n)
}

func (s slot) add(f field, n int64) (sum int64) {
	defer runtime.KeepAlive(s.table)
	return s.word(f).Add(n)
}

func (s slot) or(f field, bits int64) (before int64) {
	defer runtime.KeepAlive(s.table)
	return s.word(f).Or(bits)
}

func (s slot) exchange(f field, before, after int64) bool {
	defer runtime.KeepAlive(s.table)
	return s.word(f).CompareAndSwap(before, after)
}
