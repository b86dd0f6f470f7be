package trials

import (
	"testing"

	"fermata/protocol/mustrun"
)

// TestDisks_OutliveTheirImage removes a base image before the first checkpoint of the guest that uses
// it, and gives its name to other content.
func TestDisks_OutliveTheirImage(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	r := newStoppedDriveRig(t, "name: root, image: golden, size: 4MiB", "name: cd, image: golden, cdrom: true")
	r.must(nil, "image", "add", "golden", filledFile(t))
	r.must(nil, "cluster", "start", r.cluster)
	r.io("root", "write -P 1 0 4k")
	var removed struct {
		Freed int64 `json:"freed_bytes"`
	}
	if r.must(&removed, "image", "remove", "golden", "-o", "json"); removed.Freed == 0 {
		t.Fatal("the repository still has the image")
	}
	r.must(nil, "image", "add", "golden", r.file("kernel"))
	for _, mode := range []string{"live", "stop"} {
		r.must(nil, "checkpoint", r.cluster, "--mode", mode)
		r.io("root", "write -P 2 0 2M")
		r.must(nil, "rollback", r.cluster, "--dry-run")
		r.must(nil, "rollback", r.cluster)
		r.io("root", "read -P 1 0 4k", "read -P 0xba 4k 1020k", "read -P 0 1M 3M")
		r.io("cd", "read -P 0xba 0 1M")
	}
	r.must(nil, "repo", "check", "--read-data")
}
