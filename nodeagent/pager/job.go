// Package pager lets a guest run before its memory is there. A Server, which is part of the filler process, loads
// each page from the repository when the guest first touches it, and the others in the background. A Link is the
// agent's connection to that Server.
//
// A guest never sees a wrong page, because of three rules:
//
//   - QEMU keeps a descriptor of the userfaultfd until nothing is missing. Without a Server, the guest waits.
//   - A page is created only with verified content, and never replaced.
//   - A missing page is taken for zeros only if the record says that its unit has arrived.
//
// Memory can have only one userfaultfd, and each fault goes to one reader. So the Server reads all faults, and passes
// those of writes on to the Link, if the agent tracks writes. When all has arrived, it leaves the descriptor to the
// Link.
//
// All state is in files, so the Server may be killed at any time.
package pager

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/internal/atomicfile"
	"fermata/vmm"
	"fermata/vmm/process"
	"fermata/vmm/uffd"
)

const (
	// runBytes is how much a fault loads at least. The repository decompresses that much for a single page. With 2 MiB,
	// a Linux guest faults a third as often until it works again, but waits for more than twice as much data. Anonymous
	// memory would still arrive in small pages.
	runBytes = 256 << 10

	pageBytes = 4096

	// Files in the directory of a Job.
	targetName = "target.json"
	socketName = "pager.sock"
)

// Job is the order to fill the memory of one guest.
type Job struct {
	Blocks []Block `json:"blocks"`
	// Touched is the file that lists what the guest needed first after its last restart. Empty: there is none.
	Touched string `json:"touched,omitempty"`
}

// Block is one block of guest memory.
type Block struct {
	Name      string         `json:"name"`
	Image     repository.Ref `json:"image"`
	Guide     string         `json:"guide,omitempty"`
	PageBytes int64          `json:"page_bytes"`
	// Record is the path of a file for which Begin was called. It has a byte for each unit, which is not 0 once all
	// pages of the unit exist that are not zeros.
	Record string `json:"record"`
	// Base is the path of a file that QEMU maps privately, and that other guests may share, together with Record. The
	// pages are then created there. Empty: they are created in QEMU's own memory.
	Base string `json:"base,omitempty"`
}

// unitBytes returns the size of the pieces in which the block arrives.
func (b Block) unitBytes() int64 { return max(runBytes, b.PageBytes) }

func (b Block) units() int { return int((b.Image.Size + b.unitBytes() - 1) / b.unitBytes()) }

// unit returns the extent of unit i.
func (b Block) unit(i int) extent.Extent {
	off := int64(i) * b.unitBytes()
	return extent.Extent{Off: off, Len: min(b.unitBytes(), b.Image.Size-off)}
}

// Begin creates the Record of a block of which nothing has arrived. It is not synced, because QEMU does not survive a
// crash of the node either.
func (b Block) Begin() error { return os.WriteFile(b.Record, make([]byte, b.units()), 0o600) }

// Target is the QEMU of a Job. It is written after the Job, so that the Server can prepare while QEMU starts.
type Target struct {
	Process process.ID `json:"process"`
	Addrs   []uint64   `json:"addrs"` // of the blocks, which are registered with uffd.FD.RegisterMissing
}

// Write stores the Target in the directory of its Job. The Server looks for it when somebody connects.
func (t Target) Write(dir string) error {
	data, err := json.Marshal(t)
	if err != nil {
		return err
	}
	return atomicfile.Replace(filepath.Join(dir, targetName), data)
}

// memory is the memory of a guest, as both ends of a link see it.
//
// Concurrency: safe for use by several goroutines.
type memory struct {
	blocks []block
	fd     *uffd.FD // nil until borrow has succeeded
}

// block is a Block with its open files.
type block struct {
	Block
	addr   uint64 // 0 until borrow has succeeded
	record *os.File
}

// place is a unit of a block.
type place struct{ block, unit int }

func openMemory(job Job) (*memory, error) {
	m := &memory{}
	for _, b := range job.Blocks {
		record, err := os.OpenFile(b.Record, os.O_RDWR, 0)
		if err != nil {
			return nil, errors.Join(err, m.close())
		}
		m.blocks = append(m.blocks, block{Block: b, record: record})
	}
	return m, nil
}

// borrow reads the Target in dir, and duplicates its userfaultfd. The error is fs.ErrNotExist if there is no Target
// yet, and uffd.ErrRevoked if QEMU has closed its descriptor.
func (m *memory) borrow(dir string) error {
	var t Target
	data, err := os.ReadFile(filepath.Join(dir, targetName))
	if err == nil {
		err = json.Unmarshal(data, &t)
	}
	if err != nil {
		return err
	}
	if len(t.Addrs) != len(m.blocks) {
		return fmt.Errorf("%s has %d blocks, want %d", targetName, len(t.Addrs), len(m.blocks))
	}
	fd, err := uffd.Borrow(t.Process.PID)
	if err != nil {
		return err
	}
	now, err := process.Identify(t.Process.PID)
	if errors.Is(err, vmm.ErrGone) || err == nil && now != t.Process {
		err = uffd.ErrGone
	}
	if err != nil {
		return errors.Join(err, fd.Close())
	}
	for i, addr := range t.Addrs {
		m.blocks[i].addr = addr
	}
	m.fd = fd
	return nil
}

func (m *memory) close() error {
	var errs []error
	if m.fd != nil {
		errs = append(errs, m.fd.Close())
	}
	for _, b := range m.blocks {
		errs = append(errs, b.record.Close())
	}
	return errors.Join(errs...)
}

// find returns the unit with an address.
func (m *memory) find(addr uint64) (place, error) {
	for i, b := range m.blocks {
		if addr >= b.addr && addr-b.addr < uint64(b.Image.Size) {
			return place{i, int(int64(addr-b.addr) / b.unitBytes())}, nil
		}
	}
	return place{}, fmt.Errorf("fault at %#x, which is not guest memory", addr)
}

// arrived reports whether the record has a unit. A record that cannot be read has none.
func (m *memory) arrived(p place) bool {
	var flag [1]byte
	_, err := m.blocks[p.block].record.ReadAt(flag[:], int64(p.unit))
	return err == nil && flag[0] != 0
}

// addresses returns where a part of the block is in QEMU.
func (b block) addresses(e extent.Extent) uffd.Range {
	return uffd.Range{Addr: b.addr + uint64(e.Off), Len: uint64(e.Len)}
}

func (b block) whole() uffd.Range { return b.addresses(extent.Extent{Len: b.Image.Size}) }

// wakeAll makes all waiting threads fault again. A fault is reported only once, so a new reader of faults calls it.
func (m *memory) wakeAll() error {
	var errs []error
	for _, b := range m.blocks {
		errs = append(errs, m.fd.Wake(b.whole()))
	}
	return errors.Join(errs...)
}
