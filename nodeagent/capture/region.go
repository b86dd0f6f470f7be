package capture

import (
	"fmt"
	"io"
	"iter"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/vmm"
	"fermata/vmm/descriptor"
	"fermata/vmm/uffd"
)

const (
	// chunkBytes is the unit in which a Tracker remembers what was written, and in which the sweep
	// reads. It is the size of a leaf in the image's tree, so that an unchanged chunk is stored as
	// one hash.
	chunkBytes = object.LeafBytes

	// maxUnits is the number of units in a chunk if pages have the smallest size.
	maxUnits = chunkBytes / pageBytes
)

// region is one block of guest memory.
type region struct {
	name   string   // immutable
	file   *os.File // file from which the block is read; immutable
	base   int64    // offset of the block in file; immutable
	addr   uint64   // address of the block in the guest's process; immutable
	size   int64    // immutable
	unit   int64    // size of the smallest piece that can be protected by itself, in bytes; immutable
	chunks []chunk  // the slice itself is immutable

	anonymous bool   // the block is read through the process, and has no file of its own; immutable
	private   bool   // it is anonymous only where it was written, see Block; immutable
	huge      bool   // it is anonymous, and has transparent huge pages or is to get them; immutable
	pid       int    // of the process, if that can be read without file; immutable
	relay     Relay  // see Tracker; immutable
	holes     *holes // nil unless the block is anonymous and has a relay; immutable
}

// chunk is the state of one chunk of a region.
//
// A unit is open if the guest can write to it without a fault. What happens at a fault depends on
// the newest cut:
//
//   - If there is no cut, or the cut does not need the chunk (any more), the unit is opened.
//   - If the cut still has to sweep the chunk, the unit's pre-image is saved before it is opened.
//   - If there is no memory for the pre-image, the writer is blocked until there is, or the sweep reaches the chunk.
type chunk struct {
	mu sync.Mutex

	open    bitmap // open units; guarded by mu
	listed  bool   // the chunk is in Tracker.open; guarded by mu
	data    bool   // the chunk was not a hole at the last full Arm; guarded by mu
	touched uint64 // 1 + the number of cuts before a unit was last opened, or 0 if none was; guarded by mu
	writes  writes // guarded by mu
	wanted  uint64 // the last Arm whose cut takes it even if it is unchanged, or 0; guarded by mu

	// What is known about the guest's way of writing; only speed depends on it:
	faults uint32        // faults with small steps since the chunk was last protected; guarded by mu
	hot    uint64        // the last Arm after which it belonged to a hot working set, or 0; guarded by mu
	costly uint64        // the last cut that it has cost a whole copy because of the guest's writes, or 0; guarded by mu
	split  bool          // the Tracker has split its huge page, and it is not in Tracker.toMend; guarded by mu
	opens  uint32        // how often units were opened; guarded by mu
	wide   atomic.Bool   // all units are open
	queued atomic.Uint64 // the last cut that has asked to copy it ahead, or 0

	complete atomic.Bool // a relay has brought it, and none of its pages is missing
	loose    bool        // it is in Tracker.loose; guarded by mu

	// State of the newest cut that the chunk has met:
	seen      uint64 // number of that cut, or 0; guarded by mu
	changed   bool   // the chunk may have been written to since the cut's base; guarded by mu
	differs   bitmap // if changed: the units for which that holds; guarded by mu
	capturing bool   // the cut takes the chunk and has not swept it yet; guarded by mu
	reached   bool   // the sweep has begun to read it; guarded by mu
	settled   bool   // the cut does not depend on the protection of the chunk any more; guarded by mu
	saved     bitmap // units whose content at the cut was saved or swept; guarded by mu
	blocked   bitmap // units with blocked writers; guarded by mu
	images    int32  // first slot with a pre-image, or noSlot; guarded by mu
	whole     *slab  // further pre-images, or nil; guarded by mu
}

// meet resets the state of the chunk for cut c if c is new to it, and reports whether c still has to
// sweep the chunk. It must be called before anything else is done to the chunk after a cut. The cut
// itself only visits chunks with open units, so that the pause does not grow with the size of
// memory.
//
// Preconditions: mu is held.
func (ch *chunk) meet(c *Snapshot) bool {
	if ch.seen != c.number {
		ch.seen = c.number
		ch.changed, ch.differs = ch.touched > c.base, ch.writes.since(c.base)
		ch.capturing = ch.changed || c.full && ch.data || ch.wanted != 0 && ch.wanted == c.arm
		ch.reached, ch.settled = false, false
		ch.saved, ch.blocked, ch.images, ch.whole = bitmap{}, bitmap{}, noSlot, nil
	}
	return ch.capturing && !c.ended.Load()
}

func newRegion(b Block, m uffd.Mapping) *region {
	r := &region{name: b.Name, file: b.File, base: b.Offset, addr: m.Addr, size: b.Size, unit: max(int64(m.PageBytes), pageBytes)}
	r.anonymous = vmm.Memory{Addr: b.Addr, Offset: b.Offset}.OfProcess()
	r.private, r.huge = b.Private, b.Joinable && m.Addr%chunkBytes == 0
	r.chunks = make([]chunk, object.LeafCount(b.Size))
	for i := range r.chunks {
		r.chunks[i].images = noSlot
	}
	return r
}

// chunkExtent returns the extent of chunk i in the region.
func (r *region) chunkExtent(i int) extent.Extent {
	off := int64(i) * chunkBytes
	return extent.Extent{Off: off, Len: min(chunkBytes, r.size-off)}
}

// unitCount returns the number of units in chunk i.
func (r *region) unitCount(i int) int { return int(r.chunkExtent(i).Len / r.unit) }

// units returns the addresses, in the guest's process, of n units of chunk i, beginning with first.
func (r *region) units(i, first, n int) uffd.Range {
	return uffd.Range{Addr: r.addr + uint64(i)*chunkBytes + uint64(first)*uint64(r.unit), Len: uint64(n) * uint64(r.unit)}
}

// around returns the units in the aligned block of step bytes that contains a unit of chunk i.
func (r *region) around(i, unit int, step int64) (first, n int) {
	per := max(int(step/r.unit), 1)
	first = unit / per * per
	return first, min(per, r.unitCount(i)-first)
}

// readFor is like read, but returns zeros for memory that is hidden from c, without reading it.
func (r *region) readFor(c *Snapshot, p []byte, off int64) error {
	end := off + int64(len(p))
	begin := off
	for e := range c.hidden[r.name].Within(extent.Extent{Off: off, Len: int64(len(p))}).All() {
		if err := r.read(p[begin-off:e.Off-off], begin); err != nil {
			return err
		}
		clear(p[e.Off-off : e.End()-off])
		begin = e.End()
	}
	return r.read(p[begin-off:end-off], begin)
}

// read fills p with the present content of the region from off on. It does not use a mapping,
// because reading a hole through a mapping allocates a page (shmem_fault in mm/shmem.c). In a hole
// of anonymous memory, the kernel maps the shared zero page (do_anonymous_page in mm/memory.c),
// which only costs a page table.
func (r *region) read(p []byte, off int64) error {
	holeEnd, doubted := off, int64(-1)
	for len(p) > 0 {
		n, err := r.readSome(p, off)
		if err == unix.EINTR {
			continue
		}
		if err == unix.EIO && r.holes != nil && off >= holeEnd {
			var lookErr error
			if holeEnd, lookErr = r.holes.end(off, off+int64(len(p))); lookErr != nil {
				return fmt.Errorf("find holes in memory %s at %d: %w", r.name, off, lookErr)
			}
			if off >= holeEnd && doubted != off { // the guest may just have touched the hole
				doubted = off
				continue
			}
		}
		if err == unix.EIO && off < holeEnd {
			n, err = min(len(p), int(pageBytes-off%pageBytes)), nil
			clear(p[:n])
		}
		if err == nil && n == 0 {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return fmt.Errorf("read memory %s at %d: %w", r.name, off, err)
		}
		p, off = p[n:], off+int64(n)
	}
	return nil
}

// readSome is one system call of read. The memory file of a process copies each page twice, but unlike
// process_vm_readv it does not wait for missing pages.
func (r *region) readSome(p []byte, off int64) (int, error) {
	if r.pid == 0 || r.relay != nil && !r.chunks[off/chunkBytes].complete.Load() {
		return unix.Pread(int(r.file.Fd()), p, r.base+off)
	}
	if r.relay != nil {
		p = p[:min(int64(len(p)), chunkBytes-off%chunkBytes)]
	}
	local := unix.Iovec{Base: &p[0]}
	local.SetLen(len(p))
	remote := unix.RemoteIovec{Base: uintptr(r.addr) + uintptr(off), Len: len(p)}
	return unix.ProcessVMReadv(r.pid, []unix.Iovec{local}, []unix.RemoteIovec{remote}, 0)
}

// touch marks the chunks that overlap set as changed for the next cut, number n.
func (r *region) touch(set extent.Set, n uint64) {
	all := allUnits()
	for i := range chunksOf(set.Within(extent.Extent{Len: r.size})) { // not all: the pause must not grow with memory
		ch := &r.chunks[i]
		ch.mu.Lock()
		ch.mark(n, &all)
		ch.mu.Unlock()
	}
}

// chunksOf yields the chunks that overlap set.
func chunksOf(set extent.Set) iter.Seq[int] {
	return func(yield func(int) bool) {
		for e := range set.RoundOut(chunkBytes).All() {
			for i := e.Off / chunkBytes; i < e.End()/chunkBytes; i++ {
				if !yield(int(i)) {
					return
				}
			}
		}
	}
}

// findData records which chunks are not holes, or have not arrived yet.
func (r *region) findData() error {
	var missing extent.Set // first, because they may arrive meanwhile
	for i := range r.chunks {
		if !r.has(r.chunkExtent(i)) {
			missing.Add(r.chunkExtent(i))
		}
	}
	data, err := descriptor.Data(r.file, r.base, r.size)
	if err != nil {
		return err
	}
	for i := range r.chunks {
		ch := &r.chunks[i]
		has := data.Overlaps(r.chunkExtent(i)) || missing.Overlaps(r.chunkExtent(i))
		ch.mu.Lock()
		ch.data = has
		ch.mu.Unlock()
	}
	return nil
}
