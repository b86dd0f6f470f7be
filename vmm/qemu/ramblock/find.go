package ramblock

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"fermata/vmm"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/uffd"
	"fermata/vmm/yama"
)

// find lists the machine's blocks with their addresses in QEMU's process, and the mappings of
// that process.
//
// QEMU 8.1 and later reports the addresses. Older versions report them only for memory that
// the guest currently sees. For the other blocks, we search QEMU's heap for its record of each
// block (struct RAMBlock). We infer the layout of that structure from the record of main RAM,
// whose address is known.
func find(ctx context.Context, mon *monitor.Monitor) ([]Block, []uffd.Mapping, error) {
	blocks, err := List(ctx, mon)
	if err != nil {
		return nil, nil, err
	}
	maps, err := uffd.All(mon.PID())
	if err != nil {
		return nil, nil, err
	}
	if slices.ContainsFunc(blocks, func(b Block) bool { return b.host == 0 }) {
		if err := findHosts(ctx, mon, blocks, maps); err != nil {
			return nil, nil, err
		}
	}
	for _, b := range blocks {
		if !isMapped(maps, b.host, b.Used) {
			return nil, nil, fmt.Errorf("%w: memory block %s is not mapped as a whole at %#x", vmm.ErrUnsupported, b.Name, b.host)
		}
	}
	return blocks, maps, nil
}

func isMapped(maps []uffd.Mapping, addr, size uint64) bool {
	return slices.ContainsFunc(maps, func(at uffd.Mapping) bool {
		return at.Readable && at.Addr <= addr && addr+size <= at.End()
	})
}

// findHosts fills in the address of every block.
func findHosts(ctx context.Context, mon *monitor.Monitor, blocks []Block, maps []uffd.Mapping) error {
	known, err := largestSeen(ctx, mon, blocks)
	if err != nil {
		return err
	}
	mem, err := os.Open(fmt.Sprintf("/proc/%d/mem", mon.PID()))
	if err != nil {
		return yama.Explain(err)
	}
	defer mem.Close()
	// The records are allocated by malloc on QEMU's main thread, which uses the heap segment.
	// Other allocators than glibc's use anonymous mappings.
	heaps := []func(uffd.Mapping) bool{
		func(at uffd.Mapping) bool { return at.Name == "[heap]" },
		func(at uffd.Mapping) bool {
			return at.Readable && at.Writable && at.Inode == 0 && (at.Name == "" || strings.HasPrefix(at.Name, "[anon"))
		},
	}
	for _, isHeap := range heaps {
		var records []blockRecord
		for _, at := range maps {
			if isHeap(at) && !holdsBlock(at, blocks, known) {
				records = append(records, findRecords(mem, at, blocks)...)
			}
		}
		if err = placeBlocks(blocks, known, records, maps); err == nil {
			return nil
		}
	}
	return err
}

// largestView finds the largest contiguous part of a block that the guest sees. It belongs to
// main RAM, and never moves, unlike the first MiB and device memory.
func largestView(blocks []Block, views []view) (block Block, largest view, ok bool) {
	for _, v := range views {
		of := slices.DeleteFunc(slices.Clone(blocks), func(b Block) bool { return !v.is(b.Name) })
		if len(of) == 1 && (!ok || v.last-v.guest > largest.last-largest.guest) {
			block, largest, ok = of[0], v, true
		}
	}
	return block, largest, ok
}

// holdsBlock reports whether a mapping is guest memory. We must not search there, because the
// guest could forge a record.
func holdsBlock(at uffd.Mapping, blocks []Block, known Block) bool {
	if at.Addr < known.host+known.total && known.host < at.End() {
		return true
	}
	// QEMU aligns the mappings of blocks like this (qemu_ram_mmap in util/mmap-alloc.c).
	return at.Addr%(2<<20) == 0 && slices.ContainsFunc(blocks, func(b Block) bool { return at.Len == b.total })
}

// recordHead is how many bytes before the name we examine. They contain the addresses, the
// sizes, a function pointer and flags.
const recordHead = 128

// blockRecord is a possible RAMBlock structure in QEMU's memory.
type blockRecord struct {
	name string
	addr uint64           // address of the name
	head [recordHead]byte // the bytes before the name
}

// at returns the 64-bit word that begins back bytes before the name.
func (r blockRecord) at(back int) uint64 { return binary.LittleEndian.Uint64(r.head[recordHead-back:]) }

// findRecords searches a mapping for the names of blocks.
func findRecords(mem io.ReaderAt, at uffd.Mapping, blocks []Block) (records []blockRecord) {
	const (
		chunk   = 1 << 20
		overlap = recordHead + 256 // for records at the boundary of two chunks; a name has at most 255 bytes
	)
	buf := make([]byte, chunk+overlap)
	for off := at.Addr; off < at.End(); off += chunk {
		n, _ := mem.ReadAt(buf[:min(uint64(len(buf)), at.End()-off)], int64(off)) // unreadable memory contains no records
		for _, b := range blocks {
			name := append([]byte(b.Name), 0)
			for from := recordHead; from < n; {
				i := bytes.Index(buf[from:n], name)
				if i < 0 {
					break
				}
				p := from + i
				from = p + 1
				r := blockRecord{name: b.Name, addr: off + uint64(p)}
				copy(r.head[:], buf[p-recordHead:p])
				if !slices.ContainsFunc(records, func(o blockRecord) bool { return o.addr == r.addr }) {
					records = append(records, r)
				}
			}
		}
	}
	return records
}

// placeBlocks infers the layout of the records from the block whose address is known, and then
// fills in the addresses of all blocks. Each record contains, before the name and in this order,
// the address and the three numbers that "info ramblock" prints.
func placeBlocks(blocks []Block, known Block, records []blockRecord, maps []uffd.Mapping) error {
	for sizes := 24; sizes <= recordHead-16; sizes += 4 {
		for host := sizes + 8; host <= recordHead; host += 8 {
			if placed, ok := (recordShape{sizes, host}).place(blocks, known, records, maps); ok {
				copy(blocks, placed)
				return nil
			}
		}
	}
	return fmt.Errorf("%w: cannot locate QEMU's memory blocks in its process; use QEMU 8.1 or newer, which reports their addresses", vmm.ErrUnsupported)
}

// recordShape is a possible layout of the records: the positions of the sizes and of the
// address, in bytes before the name.
type recordShape struct{ sizes, host int }

// place returns the blocks with their addresses, assuming layout s. It fails unless every block
// has exactly one valid record, and that of the known block contains the right address.
func (s recordShape) place(blocks []Block, known Block, records []blockRecord, maps []uffd.Mapping) ([]Block, bool) {
	placed := slices.Clone(blocks)
	for i := range placed {
		b := &placed[i]
		for _, r := range records {
			if r.name != b.Name || r.at(s.sizes) != b.offset || r.at(s.sizes-16) != b.total {
				continue
			}
			if !isMapped(maps, r.at(s.host), b.Used) { // the stale record of an unplugged block
				continue
			}
			if b.host != 0 && b.host != r.at(s.host) {
				return nil, false
			}
			b.host, b.record = r.at(s.host), r.addr
		}
		if b.host == 0 || b.Name == known.Name && b.host != known.host {
			return nil, false
		}
	}
	return placed, true
}
