package nodeagent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestCreateGuests_RefusesFilesThatAreSomethingElse(t *testing.T) {
	b := newRig(t, 0)
	path := filepath.Join(t.TempDir(), "download")
	if err := os.WriteFile(path, []byte("\xfd7zXZ\x00"), 0o600); err != nil {
		t.Fatal(err)
	}
	for want, g := range map[string]*api.GuestSpec{
		"not a kernel":      {Kernel: path},
		"not a raw disk":    {Disks: []*api.DiskSpec{{Name: "d", Path: path, Format: "raw"}}},
		"not a qcow2 image": {Disks: []*api.DiskSpec{{Name: "d", Path: path, Format: "qcow2"}}},
	} {
		g.Name, g.MemoryBytes = "g1", 64<<20
		err := b.agent.keeper.Create(t.Context(), b.createRequest("d", 1, g), nil)
		if fault.ClassOf(err) != fault.Invalid || !strings.Contains(fmt.Sprint(err), "compressed with xz, "+want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
