package pages

import (
	"fermata/internal/threshold"
	"fermata/protocol/api"
	"fermata/protocol/text"
)

// LazyFrom is the amount of data from which memory is lazy by default. Less is loaded at once just as fast.
const LazyFrom = 64 << 20

// LoadFacts decide how the memory of a guest returns.
type LoadFacts struct {
	Asked     api.MemoryLoading
	Kept      bool  // the guest's QEMU can be put back in place
	NotKept   error // why not, if the node has such a QEMU
	NotLazy   error // why the guest cannot have lazy memory on this node
	Shareable bool  // it is a branch that may share its memory
	NotHuge   error // why lazy memory would cost it its huge pages
	DataBytes int64 // of its memory
}

// Load is a way in, such as api.WayLazy, and why no faster one is planned.
type Load struct{ Way, Reason string }

// PlanLoad returns the ways to try, in order. If lazy memory was asked for and is not possible, the error is NotLazy.
func PlanLoad(f LoadFacts) (ways []Load, err error) {
	fresh, asked := Load{Way: api.WayEager}, f.Asked == api.MemoryLoading_MEMORY_LOADING_LAZY
	switch {
	case !asked && f.Asked != api.MemoryLoading_MEMORY_LOADING_AUTO:
	case f.NotLazy != nil && asked:
		return nil, f.NotLazy
	case f.NotLazy != nil:
		fresh.Reason = text.OneLine(f.NotLazy)
	case f.Shareable:
		fresh.Way = api.WayShared
	case asked:
		fresh.Way = api.WayLazy
	case f.NotHuge != nil:
		fresh.Reason = text.OneLine(f.NotHuge)
	case f.DataBytes >= threshold.Choose[int64](LazyFrom, 0):
		fresh.Way = api.WayLazy
	}
	if f.NotKept != nil {
		fresh.Reason = text.OneLine(f.NotKept)
	}
	if f.Kept {
		ways = append(ways, Load{Way: api.WayInPlace})
	}
	if ways = append(ways, fresh); fresh.Way == api.WayShared { // whether its file fits shows only when that is reserved
		ways = append(ways, Load{Way: api.WayLazy})
	}
	if fresh.Way != api.WayEager && !asked {
		ways = append(ways, Load{Way: api.WayEager})
	}
	return ways, nil
}

// Depth says how much of a guest's image is read before the old guests end.
type Depth int

// The depths.
const (
	Trees       Depth = iota // the trees of all objects, which shows whether pages are missing
	DiskTrees                // only those of the disks, because the rest would delay a guest with lazy memory
	ChangesOnly              // only what a rollback in place puts back
	AllOnce                  // that, and all pages of the objects that were not verified in the last minutes
	AllPages
)

// PlanDepth returns the depth for a guest that will try a way first.
func PlanDepth(req *api.CheckGuestsRequest, way string) Depth {
	kept, lazy := way == api.WayInPlace, req.GetCreate().GetMemory() == api.MemoryLoading_MEMORY_LOADING_LAZY
	switch {
	case kept && (!req.ReadData || req.ReadOnce && lazy):
		return ChangesOnly
	case kept && req.ReadOnce:
		return AllOnce
	case req.ReadData:
		return AllPages
	case way != api.WayEager:
		return DiskTrees
	}
	return Trees
}
