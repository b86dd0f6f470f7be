package ramblock

import (
	"context"

	"fermata/vmm"
	"fermata/vmm/qemu/monitor"
)

// Spans returns the parts of the blocks in memory that the guest sees, in the order of their addresses.
func Spans(ctx context.Context, mon *monitor.Monitor, memory []vmm.Memory) (spans []vmm.Span, _ error) {
	text, err := mon.Human(ctx, "info mtree -f")
	if err != nil {
		return nil, err
	}
	views := parseViews(flatMemory(text))
	blocks := make([]Block, len(memory))
	starts := map[string]uint64{} // of each block in the process
	for i, m := range memory {
		blocks[i].Name = m.Name
		_, largest, seen := largestView(blocks[i:i+1], views)
		if !seen {
			continue
		}
		host, err := hostAddress(ctx, mon, largest.guest)
		if err != nil {
			return nil, err
		}
		starts[m.Name] = host - largest.offset
	}
	for _, v := range views {
		for _, m := range memory {
			if v.is(m.Name) && v.offset < m.Size {
				bytes := min(v.last-v.guest+1, m.Size-v.offset)
				spans = append(spans, vmm.Span{Guest: v.guest, Host: starts[m.Name] + v.offset, Bytes: bytes})
			}
		}
	}
	return spans, nil
}
