package lifecycle

import (
	"errors"
	"os"
	"testing"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/ram"
	"fermata/nodeagent/pager"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// A node may have more guests than its next agent has memory for. Only a rollback in place keeps their memory.
func TestCheckRoom_KnowsAnOverdraft(t *testing.T) {
	k := keeperOf(t)
	c, err := k.Host.Fence(t.Context(), "c", &api.Fence{Store: 1, Token: 1})
	if err != nil {
		t.Fatal(err)
	}
	spec := &api.GuestSpec{Name: "g", MemoryBytes: uint64(k.Host.MemoryBytes) + 1}
	c.Add(&guest.Guest{Spec: spec})
	err = k.checkRoom(&api.CreateGuestsRequest{Cluster: "c", Guests: []*api.GuestSpec{spec}})
	if fault.ClassOf(err) != fault.NoSpace {
		t.Errorf("%v, want class no-space", err)
	}
	err = k.checkRoom(&api.CreateGuestsRequest{Cluster: "c", Guests: []*api.GuestSpec{spec}, InPlace: true})
	if err != nil {
		t.Error(err)
	}
}

func TestAddFreed_LeavesOutWhatOtherBranchesKeep(t *testing.T) {
	ours, theirs := t.TempDir()+"/base-0-ab", t.TempDir()+"/base-0-ab"
	var f fileSystem
	err := errors.Join(os.WriteFile(ours, make([]byte, 1<<16), 0o600), os.Link(ours, theirs), f.addFreed(ours))
	if err != nil || f.freed != 0 {
		t.Errorf("%d bytes count as freed, %v", f.freed, err)
	}
}

func TestShareBase_TakesItsRoomFromTheTierAtOnce(t *testing.T) {
	dir, err := os.MkdirTemp("/dev/shm", "lifecycle-test-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	k, block := keeperOf(t), pager.Block{PageBytes: 4096}
	k.Host.Memory = ram.NewAccount(1<<30, ram.FindDirs(dir, dir+".tier", false), func() int64 { return 0 })
	block.Image.Size = 2 << 20
	want := k.Host.Memory.TierRoom() - block.Image.Size
	if err := k.shareBase(&block, dir, 0); err != nil || k.Host.Memory.TierRoom() != want {
		t.Errorf("the tier may have %d bytes (%v), want %d", k.Host.Memory.TierRoom(), err, want)
	}
}
