package trials

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"fermata/imageio/manifest"
	"fermata/protocol/failpoint"
)

var diskCuts = flag.Int("disk-cuts", 2, "number of cuts in TestDiskOracle; the full proof has 200")

// TestLong_DiskOracle takes checkpoints at random times while a guest writes, zeroes and discards records on
// ext4, on xfs and on a bare disk. Each must equal a copy that was made during its pause. After a
// restart, the records must be those that the guest remembers, and all file systems must be clean.
//
// It has no seed, because the timing of the guest decides what a cut contains. It takes about 1 minute.
func TestLong_DiskOracle(t *testing.T) {
	lab := newRig(t, 1)
	r := newScribeRig(lab, filepath.Join(lab.Dir, "repository"))
	r.addBased("ext4", 24, "mkfs.ext4", "-q", "-b", "4096", "-E", "nodiscard")
	r.addBased("xfs", 32, "mkfs.xfs", "-q", "-K", "--unsupported") // which allows less than 300 MB
	r.addEmpty("bare", 24)
	r.boot("2m")
	r.mountAndScribe()

	const restartEvery = 25
	var read, data uint64 // by incremental checkpoints
	for cut := 1; cut <= *diskCuts; cut++ {
		time.Sleep(rand.N(50 * time.Millisecond))
		var flags []string
		switch cut % 10 {
		case 4:
			flags = []string{"--full"}
		case 6:
			flags = []string{"--audit"}
		case 2: // the next checkpoint must include the writes before the cut of a failed one
			r.arm("n1", string(failpoint.AgentAfterResume)+"=error")
			if r.tried() {
				t.Fatal("a checkpoint was committed although its round has failed")
			}
		}
		if g := r.provenCut(flags...).report.Guests[0]; flags == nil && cut%restartEvery != 1 {
			if g.Whole != "" {
				t.Errorf("cut %d is not incremental: %s", cut, g.Whole)
			}
			read, data = read+g.Read, data+g.Data
		}
		if cut%restartEvery == 0 || cut == *diskCuts {
			r.raise("rollback", r.cluster)
			r.scribing()
			r.sh(endScribe + " && umount /e /x")
			r.checkFileSystems()
			r.mountAndScribe()
			t.Logf("%d cuts; the incremental ones have read %d of %d MiB", cut, read>>20, data>>20)
		}
	}

	// Both checks must notice disks from another instant than the memory.
	early := r.provenCut()
	r.scribing()
	skewed := r.skew(early.report.ID, r.checkpoint().ID)
	if r.compare(skewed) == nil {
		t.Error("a skewed cut equals the stopped copy")
	}
	r.raise("rollback", r.cluster, "--from", skewed)
	if err := r.try(endScribe); !regexp.MustCompile(`SCRIBE-BAD .* fault=(early|torn|misplaced)`).MatchString(fmt.Sprint(err)) {
		t.Errorf("after a restart from a skewed cut: %v, want a wrong record", err)
	}
}

func (r *scribeRig) mountAndScribe() {
	r.Helper()
	r.sh("mkdir -p /e /x && mount -t ext4 -o discard /dev/vda /e && mount -t xfs -o discard /dev/vdb /x")
	r.startScribe("fsync:/e/a:0:6 cached:/e/b:0:6 fsync:/x/a:0:6 cached:/x/b:0:6 direct:/dev/sda:0:12 fsync:/dev/sda:12:12")
}

// checkFileSystems checks all overlays and their file systems, which must not be mounted.
func (r *scribeRig) checkFileSystems() {
	r.Helper()
	for disk := range r.bases {
		r.check(run(r.Context(), "qemu-img", "check", "--force-share", r.guest.Overlay(disk)))
	}
	for disk, fsck := range map[string]string{"ext4": "e2fsck", "xfs": "xfs_repair"} {
		flat := r.flatten(disk)
		r.check(run(r.Context(), fsck, "-f", "-n", flat))
		r.check(os.Remove(flat))
	}
}

// skew commits a checkpoint that is early with the disks of late, and returns its ID.
func (r *scribeRig) skew(early, late string) string {
	r.Helper()
	repo, m := r.manifestOf(early)
	_, other := r.manifestOf(late)
	ofDisk := func(o manifest.Object) bool { return o.Kind == manifest.KindDiskData || o.Kind == manifest.KindDiskMap }
	m.Guests[0].Objects = slices.Concat(
		slices.DeleteFunc(m.Guests[0].Objects, ofDisk),
		slices.DeleteFunc(other.Guests[0].Objects, func(o manifest.Object) bool { return !ofDisk(o) }),
	)
	m.Packs = slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.Packs, other.Packs))))
	m.Epoch = other.Epoch + 1
	r.check(repo.Commit(r.Context(), m))
	return fmt.Sprintf("%s@%d", r.cluster, m.Epoch)
}
