package nodes

import (
	"strings"
	"testing"

	"fermata/nodeagent"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
	"fermata/vmm/vmmtest"
)

// A guest that asks for huge pages must never get small ones, whether it boots or is restored.
func TestHugePages_AreNotReplacedBySmallOnes(t *testing.T) {
	r := newRig(t)
	shared := r.startWith("n1", func(c *nodeagent.Config) { c.GuestMemory = qemu.MemoryShared })
	anonymous := r.startWith("n2", func(c *nodeagent.Config) { c.GuestMemory = qemu.MemoryAnonymous })
	spec := programSpec(t, vmmtest.ProgramMemory)
	shared.create(spec, nil)
	image := shared.checkpoint(inMode(api.CaptureMode_CAPTURE_MODE_STOP))
	r.destroy()
	spec.HugePages = true
	for n, cause := range map[*single]string{shared: "not on hugetlbfs", anonymous: "guest_memory"} {
		for _, from := range []*api.NodeImage{nil, image} {
			n.epoch += 5
			stream, err := n.client.CreateGuests(t.Context(), &api.CreateGuestsRequest{
				Fence: r.fence, Cluster: "c", Epoch: n.epoch,
				Guests: []*api.GuestSpec{spec}, Images: from.GetGuests(), Packs: from.GetPacks(),
			})
			for err == nil {
				_, err = stream.Recv()
			}
			if fault.ClassOf(err) != fault.Mismatch || !strings.Contains(err.Error(), cause) {
				t.Errorf("node %s, restored %t: %v, want a refusal with %q", n.name, from != nil, err, cause)
			}
		}
	}
}
