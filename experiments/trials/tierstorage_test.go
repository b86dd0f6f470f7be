package trials

import (
	"bytes"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
	"fermata/protocol/mustrun"
)

var tierHang = flag.Duration("tier-hang", 3*time.Second, "how long the repository hangs in TestTier_Storage")

const smallTierMiB = 64

// bringWithDisk starts a lab, and on n1 a guest with a shell and an empty disk.
func (r *rig) bringWithDisk() {
	r.Helper()
	r.start()
	r.app.Count = 1
	path := filepath.Join(r.Dir, "cluster.yaml")
	spec := labrun.DiskSpec(r.cluster, mustrun.GuestDir(r), guests.MinMemoryMiB, guests.DiskGuest{},
		"name: a, size: 128MiB")
	r.check(os.WriteFile(path, []byte(spec), 0o600))
	r.must(nil, "cluster", "create", "-f", path)
	r.must(nil, "cluster", "start", r.cluster, "--on", "g1=n1")
	r.inGuest("true")
}

// plainSamples has the guest write random pages to its memory and to its disk, and takes a transient checkpoint. It
// returns how often samples of the two are in the tiers of the two nodes, which is at most 4. Compression cannot hide
// random bytes.
func (r *rig) plainSamples() (found int) {
	r.Helper()
	r.direct()
	r.inGuest("head -c 65536 /dev/urandom >/sample; dd if=/dev/urandom of=/dev/vda bs=64k count=1 oflag=direct")
	var samples [][]byte
	for _, file := range []string{"/sample", "/dev/vda"} {
		sample, err := hex.DecodeString(strings.Join(strings.Fields(r.inGuest("od -An -tx1 -j 9000 -N 32 "+file)), ""))
		if err != nil || len(sample) != 32 {
			r.Fatalf("sample of %s: %x, %v", file, sample, err)
		}
		samples = append(samples, sample)
	}
	r.transient()
	for _, node := range []string{"n1", "n2"} {
		all := r.tierContents(node)
		for _, sample := range samples {
			found += min(bytes.Count(all, sample), 1)
		}
	}
	return found
}

// tierContents returns all files in the tier of a node, one after the other.
func (r *rig) tierContents(node string) (all []byte) {
	r.Helper()
	files, err := os.ReadDir(r.TierDir(node))
	r.check(err)
	for _, f := range files {
		data, err := os.ReadFile(filepath.Join(r.TierDir(node), f.Name()))
		if !os.IsNotExist(err) { // the agent may have trimmed it
			r.check(err)
		}
		all = append(all, data...)
	}
	return all
}

// TestLong_Tier_IsPlainWithoutAKey shows that the search of TestTier_Storage can find pages. It then stops the cluster,
// which must move them to the repository. It takes about 1 minute.
func TestLong_Tier_IsPlainWithoutAKey(t *testing.T) {
	r := newTierRig(t, 2, smallTierMiB)
	r.bringWithDisk()
	if found := r.plainSamples(); found != 4 {
		t.Errorf("%d samples are in the tiers, want those of memory and disk on both nodes", found)
	}
	newest := r.tierStatus().GetNewestId()
	r.must(nil, "cluster", "stop", r.cluster)
	r.awaitEmptyTiers()
	r.must(nil, "checkpoints", "verify", newest)
}

// TestLong_Tier_Storage has a guest with a disk, small tiers, and an encrypted repository that can hang.
// It takes about 1 minute.
func TestLong_Tier_Storage(t *testing.T) {
	mustrun.Need(t, mustrun.FUSE)
	repository, err := labrun.NewFaultyRepository(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := repository.End(); err != nil {
			t.Error(err)
		}
	})
	r := newTierRig(t, 2, smallTierMiB, "--repository", repository.Path, "--encrypt", "--no-pacing")
	r.bringWithDisk()
	r.part("no plain page", func(r *rig) {
		if found := r.plainSamples(); found > 0 {
			r.Errorf("%d samples are in the tiers as plain text", found)
		}
	})
	r.part("repository hangs", func(r *rig) { r.goOnDuring(repository.Hang) })
	r.part("tier overflows", (*rig).overflow)
	r.part("disk returns", (*rig).returnDisk)
}

// goOnDuring checks that scheduled transient checkpoints go on while a drain waits for the repository.
func (r *rig) goOnDuring(hang func() (heal func() error)) {
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "200ms", "--every", "1s")
	r.until("a transient checkpoint", func() bool { return r.tierStatus().GetNewestId() != "" })
	heal := hang()
	defer func() { r.check(heal()) }()
	r.until("a drain", func() bool { return r.tierStatus().GetDrainingId() != "" })
	begun, seen := time.Now(), map[string]bool{}
	anotherRound := func() bool {
		status := r.tierStatus()
		if why := status.GetUnprotected(); why != "" {
			r.Fatalf("unprotected after %s: %s", time.Since(begun), why)
		}
		known := seen[status.GetNewestId()]
		seen[status.GetNewestId()] = true
		return !known
	}
	for len(seen) < 10 || time.Since(begun) < *tierHang {
		r.until("another transient checkpoint", anotherRound)
	}
	r.Logf("saw %d transient checkpoints in %s", len(seen), time.Since(begun))
	waiting := r.tierStatus().GetDrainingId()
	if waiting == "" {
		r.Error("no drain waits for the repository: the trial proves nothing")
	}
	r.check(heal())
	r.awaitEvent(history.DrainCheckpoint+history.Done, begun)
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "never", "--every", "never")
	r.must(nil, "checkpoints", "verify", waiting)
}

// scribble has the guest write random data to a part of its disk.
func (r *rig) scribble(fromMiB, lengthMiB int) {
	r.Helper()
	r.inGuest(fmt.Sprintf("dd if=/dev/urandom of=/dev/vda bs=1M seek=%d count=%d oflag=direct iflag=fullblock",
		fromMiB, lengthMiB))
}

// overflow fills more than half of the tier, which must begin a drain, and then writes more than all of it.
func (r *rig) overflow() {
	r.direct()
	begun := time.Now()
	r.scribble(0, smallTierMiB/2+2)
	crowding := r.transient()
	if op := r.awaitEvent(history.DrainCheckpoint+history.Done, begun).Operation; op.CheckpointID != crowding {
		r.Errorf("%+v, want a drain of %s", op, crowding)
	}
	r.scribble(0, smallTierMiB+2)
	k, err := r.take("checkpoint", "--transient")
	full := func(warning string) bool { return strings.Contains(warning, "is full") }
	if err != nil || k.Level == api.LevelTransient || !slices.ContainsFunc(k.Warnings, full) {
		r.Fatalf("%+v, %v; want a stable checkpoint that says why", k, err)
	}
	for _, node := range []string{"n1", "n2"} {
		if used := len(r.tierContents(node)); used > smallTierMiB<<20 {
			r.Errorf("the tier of %s has %d bytes", node, used)
		}
	}
}

// returnDisk restarts the guest from the partner's copy of a checkpoint that follows a drain, and then from the drained
// form of that checkpoint. Its disk has data from three checkpoints.
func (r *rig) returnDisk() {
	const digest = "dd if=/dev/vda bs=1M count=6 iflag=direct 2>/dev/null | cat /sample - | md5sum"
	r.scribble(0, 3)
	r.transient()
	r.drain()
	r.scribble(1, 1)
	want := r.inGuest(digest)
	id := r.transient()
	r.scribble(0, 6)
	for _, level := range []string{api.LevelTransient, api.LevelName("")} {
		if report := r.rollBackTo(id, "--on", "g1=n2"); report.Level != level {
			r.Errorf("%+v, want the level %s", report, level)
		}
		if got := r.inGuest(digest); got != want {
			r.Errorf("after a restart from the level %s, the digest is %s, want %s", level, got, want)
		}
		if level == api.LevelTransient {
			r.drain()
		}
	}
}
