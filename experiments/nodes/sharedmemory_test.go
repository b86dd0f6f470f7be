package nodes

import (
	"context"
	"testing"

	"fermata/nodeagent"
	"fermata/protocol/api"
	"fermata/protocol/mustrun"
)

func TestSharedMemory_CountsAndMustFit(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	const size = 16 << 20
	n := newRig(t).startWith("n1", func(c *nodeagent.Config) { c.MemoryBytes = 5 * size })
	spec := programSpec(t, size)
	n.create(spec, nil)
	older := n.checkpoint(live())
	n.awaitSteps()
	newer := n.checkpoint(live())
	for _, b := range []struct {
		name string
		from *api.NodeImage
		way  string
		free uint64
	}{
		{"first", newer, api.WayShared, 2 * size}, {"second", newer, api.WayShared, size}, {"other", older, api.WayLazy, 0},
	} {
		load := n.rig.created(n.rigNode, &api.CreateGuestsRequest{
			Fence: n.rig.fence, Cluster: b.name, Epoch: 1, Guests: []*api.GuestSpec{spec}, Images: b.from.Guests,
			Packs: b.from.Packs, Memory: api.MemoryLoading_MEMORY_LOADING_LAZY, ShareMemory: true,
		}).GetLoad()
		info, err := n.client.Describe(t.Context(), &api.DescribeRequest{})
		need(t, err)
		if load.GetWay() != b.way || (load.GetReason() != "") != (b.way == api.WayLazy) || info.MemoryFreeBytes != b.free {
			t.Errorf("branch %s: %v, and %d bytes free; want %s and %d", b.name, load, info.MemoryFreeBytes, b.way, b.free)
		}
	}
}

func TestRollback_KeepsItsMemoryOnAnOverdrawnNode(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	const size = 16 << 20
	n := newRig(t).startWith("n1", func(c *nodeagent.Config) { c.DestroyOn = nil })
	spec := programSpec(t, size)
	n.create(spec, nil)
	n.rig.stop(n.name)
	n.cfg.MemoryBytes, n.cfg.DestroyOn = size/2, context.Canceled
	n.rig.start(n.name)
	n.restoreAs(api.WayInPlace, spec, n.checkpoint(live()))
	n.awaitSteps()
}
