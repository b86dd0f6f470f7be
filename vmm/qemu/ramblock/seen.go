package ramblock

import (
	"context"
	"fmt"
	"slices"

	"fermata/vmm"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/uffd"
)

// Seen is Written for those of the wanted blocks that exist. The guest must see a part of each, so that no QEMU needs
// a search of its heap.
func Seen(ctx context.Context, mon *monitor.Monitor, wanted []vmm.Memory) (all []vmm.Memory, _ error) {
	blocks, err := List(ctx, mon)
	if err != nil {
		return nil, err
	}
	maps, err := uffd.All(mon.PID())
	if err != nil {
		return nil, err
	}
	for _, b := range slices.DeleteFunc(blocks, func(b Block) bool { return !b.IsIn(wanted) }) {
		if b.host == 0 {
			if b, err = largestSeen(ctx, mon, []Block{b}); err != nil {
				return nil, err
			}
		}
		mem, err := reach(b, mon.PID(), maps)
		if err != nil {
			return nil, fmt.Errorf("memory %s: %w", b.Name, err)
		}
		all = append(all, mem)
	}
	return all, nil
}

// largestSeen returns the block of largestView, with its address.
func largestSeen(ctx context.Context, mon *monitor.Monitor, blocks []Block) (Block, error) {
	text, err := mon.Human(ctx, "info mtree -f")
	if err != nil {
		return Block{}, err
	}
	b, v, ok := largestView(blocks, parseViews(flatMemory(text)))
	if !ok {
		return Block{}, fmt.Errorf("%w: the guest sees no memory block", vmm.ErrUnsupported)
	}
	host, err := hostAddress(ctx, mon, v.guest)
	b.host = host - v.offset
	return b, err
}
