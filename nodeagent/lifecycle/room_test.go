package lifecycle

import (
	"errors"
	"os"
	"testing"

	"fermata/nodeagent/guest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// A node may have more guests than its next agent has memory for. A rollback must fail before it ends any.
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
}

func TestAddFreed_LeavesOutWhatOtherBranchesKeep(t *testing.T) {
	ours, theirs := t.TempDir()+"/base-0-ab", t.TempDir()+"/base-0-ab"
	var f fileSystem
	err := errors.Join(os.WriteFile(ours, make([]byte, 1<<16), 0o600), os.Link(ours, theirs), f.addFreed(ours))
	if err != nil || f.freed != 0 {
		t.Errorf("%d bytes count as freed, %v", f.freed, err)
	}
}
