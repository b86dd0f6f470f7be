package storage

import (
	"slices"
	"strings"
	"testing"

	"github.com/moby/sys/mountinfo"
)

func TestCoherent_IsDecidedByTheMountOnTop(t *testing.T) {
	mounts, err := mountinfo.GetMountsFromReader(strings.NewReader(`22 1 8:1 / / rw - ext4 /dev/sda1 rw
30 22 0:40 / /scratch rw - autofs systemd-1 rw
31 30 0:41 / /scratch rw - lustre 10.0.0.1@tcp:/fs rw,flock
32 22 0:42 / /scratch2 rw - nfs4 head:/scratch rw
33 31 0:43 / /scratch/g rw - fuse.glusterfs head:v rw
`), nil)
	if err != nil {
		t.Fatal(err)
	}
	for dir, want := range map[string]bool{"/srv": true, "/scratch/r": true, "/scratch2": false, "/scratch/g/r": false} {
		if got := typeAt(dir, mounts); slices.Contains(coherent, got) != want {
			t.Errorf("%s is on %s", dir, got)
		}
	}
	if (&Repository{}).Vouch([]string{"a"}) != nil || !isCoherent("/dev/shm") || isCoherent("/proc") {
		t.Error("it vouches for an unknown file system, or not for a local one")
	}
}
