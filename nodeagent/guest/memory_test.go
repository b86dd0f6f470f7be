package guest

import (
	"testing"

	"fermata/nodeagent/journal"
	"fermata/protocol/api"
)

func TestKeepMemory_GivesItToNobodyElse(t *testing.T) {
	h := NewHost(Config{MemoryBytes: 100})
	c, g := h.newCluster(journal.Cluster{}), &Guest{Spec: &api.GuestSpec{MemoryBytes: 70}}
	c.SetAside(g)
	release := c.KeepMemory()
	if c.Forget(g); h.MemoryFree() != 30 || c.MemoryFree() != 100 {
		t.Errorf("%d bytes are free for others, and %d for the cluster", h.MemoryFree(), c.MemoryFree())
	}
	c.Add(&Guest{Spec: &api.GuestSpec{MemoryBytes: 60}})
	if release(); h.MemoryFree() != 40 {
		t.Errorf("%d bytes are free beside a guest of 60", h.MemoryFree())
	}
}
