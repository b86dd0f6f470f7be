// Package ramblock finds the RAM blocks of a running QEMU: main RAM, firmware, device ROMs,
// ACPI tables and video memory. For each block, it finds the address in QEMU's process, the
// file through which it can be read, and the guest-physical addresses.
package ramblock

import (
	"bufio"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"fermata/vmm"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

// Block is one RAM block.
type Block struct {
	Name string
	Used uint64 // current size, bytes

	total  uint64 // maximum size, bytes
	offset uint64 // in QEMU's address space for RAM blocks (ram_addr_t), unique to the block
	host   uint64 // address in QEMU's process; 0 if unknown
	record uint64 // address of the name in QEMU's RAMBlock structure; 0 if we did not need it
}

// isROM reports whether QEMU fills the block and the guest only reads it.
func (b Block) isROM() bool {
	return strings.HasPrefix(b.Name, "/rom@") || strings.HasSuffix(b.Name, ".rom") || strings.HasSuffix(b.Name, ".bios")
}

// IsIn reports whether memory contains a block with this name.
func (b Block) IsIn(memory []vmm.Memory) bool {
	return slices.ContainsFunc(memory, func(mem vmm.Memory) bool { return mem.Name == b.Name })
}

// same reports whether b and o, from two listings, are the same block. The used size may
// differ, because QEMU enlarges its ACPI tables when a guest boots.
func (b Block) same(o Block) bool {
	return b.Name == o.Name && b.offset == o.offset && b.total == o.total && (o.host == 0 || b.host == o.host)
}

// List returns the machine's blocks. QEMU before 8.1 does not report their addresses in the
// process.
func List(ctx context.Context, mon *monitor.Monitor) ([]Block, error) {
	var text monitor.Text
	call, err := ListCall(ctx, mon, &text)
	if err == nil {
		err = mon.Batch(ctx, call)
	}
	if err != nil {
		return nil, err
	}
	return Parse(string(text))
}

// ListCall returns the command that puts the input for Parse into text. It avoids the human monitor,
// which a build of QEMU may lack.
func ListCall(ctx context.Context, mon *monitor.Monitor, text *monitor.Text) (*qmp.Call, error) {
	const query = "x-query-ramblock" // since QEMU 6.2
	if has, err := mon.Has(ctx, query); has || err != nil {
		return &qmp.Call{Name: query, Result: text}, err
	}
	return monitor.HumanCall(ListCommand, text), nil
}

// ListCommand is the command of the human monitor whose output Parse expects.
const ListCommand = "info ramblock"

// Parse parses the output of "info ramblock" (ram_block_format in QEMU's system/physmem.c).
// Its columns are name, page size in two words, offset, used size, total size, and since
// QEMU 8.1 the address in the process. Parse skips blocks without a name, because QEMU does
// not migrate them either.
func Parse(text string) (blocks []Block, err error) {
	lines := bufio.NewScanner(strings.NewReader(text))
	if !lines.Scan() {
		return nil, fmt.Errorf("%w: info ramblock printed nothing", vmm.ErrUnsupported)
	}
	withHost := strings.Contains(lines.Text(), "HVA")
	for lines.Scan() {
		f := strings.Fields(lines.Text())
		if len(f) == 0 {
			continue
		}
		refused := fmt.Errorf("%w: info ramblock printed an unknown line: %.80q", vmm.ErrUnsupported, lines.Text())
		if len(f) > 1 && strings.HasSuffix(f[1], "iB") { // the unit of the page size is the second word: there is no name
			continue
		}
		columns := 3
		if withHost {
			columns = 4
		}
		if len(f) < 3+columns {
			return nil, refused
		}
		var n [4]uint64
		for i := range columns {
			if n[i], err = strconv.ParseUint(f[3+i], 0, 64); err != nil {
				return nil, refused
			}
		}
		blocks = append(blocks, Block{Name: f[0], offset: n[0], Used: n[1], total: n[2], host: n[3]})
	}
	return blocks, nil
}
