package ramblock

import (
	"context"
	"errors"
	"fmt"
	"os"

	"fermata/vmm"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/yama"
)

// Map holds the addresses of a machine's blocks in QEMU's process, and reads them there.
type Map struct {
	mem    *os.File // /proc/PID/mem of QEMU
	pid    int
	blocks []Block // all blocks of the machine
}

// Find finds the machine's blocks. The caller must close the Map.
func Find(ctx context.Context, mon *monitor.Monitor) (*Map, error) {
	blocks, _, err := find(ctx, mon)
	if err != nil {
		return nil, err
	}
	mem, err := os.Open(fmt.Sprintf("/proc/%d/mem", mon.PID()))
	if err != nil {
		return nil, yama.Explain(err)
	}
	return &Map{mem: mem, pid: mon.PID(), blocks: blocks}, nil
}

// Close closes the process's memory.
func (m *Map) Close() error { return m.mem.Close() }

// Blocks returns the blocks in QEMU's order. The caller must not modify the result.
func (m *Map) Blocks() []Block { return m.blocks }

// Read fills data with the beginning of a block.
//
// Preconditions: the machine's blocks have not changed; see Check.
func (m *Map) Read(b Block, data []byte) error {
	if _, err := m.mem.ReadAt(data, int64(b.host)); err != nil {
		return fmt.Errorf("read memory block %s: %w", b.Name, err)
	}
	return nil
}

var errChanged = errors.New("the machine's memory has changed")

// Check returns an error unless the machine still has the blocks of the map, at the same
// addresses. now is the current result of List or Parse.
func (m *Map) Check(now []Block) error {
	if len(now) != len(m.blocks) {
		return fmt.Errorf("%w: it had %d memory blocks and now has %d", errChanged, len(m.blocks), len(now))
	}
	for i, b := range m.blocks {
		if !b.same(now[i]) {
			return fmt.Errorf("%w: memory block %s was replaced by %s", errChanged, b.Name, now[i].Name)
		}
		if b.record == 0 {
			continue
		}
		name := make([]byte, len(b.Name)+1)
		if _, err := m.mem.ReadAt(name, int64(b.record)); err != nil || string(name) != b.Name+"\x00" {
			return fmt.Errorf("%w: QEMU has freed its record of memory block %s", errChanged, b.Name)
		}
	}
	return nil
}

// CheckAdopted returns an error if the machine's memory has changed since the machine was
// adopted.
func CheckAdopted(memory []vmm.Memory, now []Block) error {
	var errs []error
	for _, b := range now {
		if !b.isROM() && !b.IsIn(memory) {
			errs = append(errs, fmt.Errorf("%w: memory %s of %d bytes was plugged in after the guest was adopted; stop its cluster, which leaves the guest running, and start it again", vmm.ErrForeign, b.Name, b.Used))
		}
	}
	for _, mem := range memory {
		if !has(now, mem) {
			errs = append(errs, fmt.Errorf("%w: memory %s has changed since the guest was adopted; stop its cluster, which leaves the guest running, and start it again", vmm.ErrForeign, mem.Name))
		}
	}
	return errors.Join(errs...)
}

func has(blocks []Block, mem vmm.Memory) bool {
	for _, b := range blocks {
		if b.Name == mem.Name && b.Used == mem.Size {
			return true
		}
	}
	return false
}
