package trials

import (
	"crypto/md5"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// rewriter rewrites a file in place again and again, with one of two others, until /stop exists. It
// checks the cached file before each write. All three are in the base image, and so are all versions.
const rewriter = `(v=a; until [ -e /stop ]; do cmp f $v || exit 1; [ $v = a ] && v=b || v=a; ` +
	`dd if=$v of=f bs=64k conv=notrunc,fsync 2>/dev/null || exit 1; done; ` +
	`echo 1 >/proc/sys/vm/drop_caches; cmp f $v) >/dev/console 2>&1 & job=$!`

// TestLong_StaleBlocks_InALinuxGuest takes live checkpoints while a guest rewrites a cached file. Then somebody else
// rewrites the base image. A rollback is refused until a copy of the original exists somewhere, and then restores the
// right pages. It takes about 1 minute.
func TestLong_StaleBlocks_InALinuxGuest(t *testing.T) {
	const fileBytes = 1 << 20
	mustrun.Need(t, mustrun.UFFD)
	r := &scribeRig{rig: newRig(t, 1)}
	tree, base := t.TempDir(), filepath.Join(t.TempDir(), "golden.raw")
	var sums string
	for name, seed := range map[string]byte{"a": 1, "b": 2, "f": 1} {
		content := make([]byte, fileBytes)
		_, _ = rand.NewChaCha8([32]byte{seed}).Read(content)
		r.check(os.WriteFile(filepath.Join(tree, name), content, 0o600))
		if name != "f" {
			sums += fmt.Sprintf("md5sum %s | grep %x && ", name, md5.Sum(content))
		}
	}
	r.check(run(t.Context(), "mke2fs", "-q", "-t", "ext4", "-b", "4096", "-d", tree, base, "16M"))
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(func(string) string {
		return labrun.DiskSpec(r.cluster, mustrun.GuestDir(r), guests.MinMemoryMiB, guests.DiskGuest{}, "name: root, format: raw, path: "+base)
	}))
	r.raise("cluster", "start", r.cluster)
	r.sh("mkdir -p /mnt && mount -t ext4 /dev/vda /mnt && cd /mnt && " + sums + "true")
	r.sh(rewriter)
	var first struct {
		ID     string
		Guests [1]struct {
			OnDisk int `json:"memory_on_disk_bytes"`
		}
	}
	r.must(&first, "checkpoint", r.cluster, "--mode", "live", "-o", "json")
	if got := first.Guests[0].OnDisk; got < 2*fileBytes {
		t.Errorf("%d bytes of memory are on disks, want at least two files", got)
	}
	second := r.checkpoint("--mode", "live")

	original := r.read(base)
	f, err := os.OpenFile(base, os.O_WRONLY, 0)
	r.check(err)
	defer f.Close()
	_, err = f.Write(original[4096:]) // moves every block
	r.check(err)
	r.refused(fault.Mismatch, []string{base}, "rollback", r.cluster)
	if pid := r.guestPID(); pid != r.qemu {
		t.Errorf("the guest's process is %d after the refused rollback, and was %d before", pid, r.qemu)
	}
	r.refused(fault.Mismatch, nil, "checkpoints", "verify", first.ID)

	placeFile(t, filepath.Join(t.TempDir(), "copy.raw"), original, time.Now())
	check := func() { r.sh(sums + "touch /stop && wait $job") }
	r.raise("rollback", r.cluster, "--from", first.ID, "--eager", "--lazy-disks")
	third := r.checkpoint("--mode", "live") // on the copy
	check()
	for _, id := range []string{second.ID, third.ID} {
		r.raise("rollback", r.cluster, "--from", id)
		check()
	}
}
