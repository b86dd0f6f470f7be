package hostfile

import (
	"os"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// A restart passes over a checkpoint that is corrupt.
func TestCheckOverlay_UnreadableIsNotCorrupt(t *testing.T) {
	unreadable, err := os.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer unreadable.Close()
	if err := CheckOverlay(unreadable, &api.DiskSpec{}); err == nil || fault.ClassOf(err) == fault.Corrupt {
		t.Errorf("error %v of class %s, want another class", err, fault.ClassOf(err))
	}
}
