package trials

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/fault"
)

// baseRecords is how many of the guest's records fit on its disk. They are so few that the
// guest soon reads all of them again.
const baseRecords = 16

// lastDirty returns the writer's newest report on a console, or the zero value.
func lastDirty(console []byte) (last guests.Dirty) {
	labrun.Each(console, func(l guests.Line) {
		if d, ok := l.Body.(guests.Dirty); ok {
			last = d
		}
	})
	return last
}

// recording waits until guest 1 has written more than n records to its disk. It reports an
// error if the guest read anything else than it had written.
func (r *rig) recording(n uint64, budget time.Duration) (d guests.Dirty) {
	r.Helper()
	err := r.consoles().Await(r.Context(), budget, fmt.Sprintf("record %d on the disk", n), func(all map[string][]byte) (bool, error) {
		d = lastDirty(all[guests.Name(1)])
		return d.Records > n, nil
	})
	if err != nil {
		r.Fatal(err)
	}
	if d.BadRecords != 0 {
		r.Errorf("%+v: the disk does not hold what the guest wrote", d)
	}
	return d
}

// recordingDisk returns a cluster whose guest writes numbered records to its disk all the time, and
// remembers in memory what it has written.
func recordingDisk() guests.Cluster {
	return guests.Cluster{
		Count: 1, Work: guests.RunDirty, Tick: 100 * time.Millisecond,
		Writer: guests.Writer{MiB: 1, Rate: 1, Every: 200 * time.Millisecond},
	}
}

func diskOn(base string) string {
	return fmt.Sprintf("  disks:\n    - name: data\n      path: %s\n      format: raw\n", base)
}

// addDisks gives each guest a disk with room for some records.
func (r *rig) addDisks(records int) {
	r.Helper()
	base := filepath.Join(r.Dir, "base.raw")
	placeFile(r.T, base, bytes.Repeat([]byte("base"), records*1024), time.Now())
	r.extra = diskOn(base)
}

// TestLong_Disks_AgreeWithMemory takes checkpoints of a guest that writes to its disk, and goes back to
// each of them. The disk must hold what the guest remembers. It takes about 1 minute.
func TestLong_Disks_AgreeWithMemory(t *testing.T) {
	const records = 512
	r := newRig(t, 1)
	r.app = recordingDisk()
	r.addDisks(records)
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(nil))
	r.must(nil, "cluster", "start", r.cluster)
	last := r.recording(records/2, bootBudget)
	var taken []checkpoint
	for range 3 {
		taken = append(taken, r.checkpoint("--mode", "live")) // which never copies during the pause
		last = r.recording(last.Records+records/2, stepBudget)
	}
	back := func(args ...string) {
		t.Helper()
		r.must(nil, args...)
		r.checkOverlay()
		restarted := r.recording(0, stepBudget)
		r.recording(restarted.Records+records, stepBudget) // it has then read all older records
		r.checkpoint("--mode", "live")
	}
	r.must(nil, "cluster", "stop", r.cluster)
	back("restart", r.cluster)
	for _, c := range taken {
		back("rollback", r.cluster, "--from", c.ID)
	}
}

// checkOverlay checks the tables of the overlay of guest 1's disk. They do not change while the guest
// overwrites the same records.
func (r *rig) checkOverlay() {
	r.Helper()
	files, err := filepath.Glob(filepath.Join(r.Dir, "nodes", "*", "state", "guests", "*", "disk-data.qcow2"))
	if err != nil || len(files) != 1 {
		r.Fatalf("overlays %v, %v, want one", files, err)
	}
	if err := run(r.Context(), "qemu-img", "check", "--force-share", files[0]); err != nil {
		r.Error(err)
	}
}

// placeFile replaces the file at path by a new one with this content and modification time.
func placeFile(t *testing.T, path string, content []byte, modified time.Time) {
	t.Helper()
	next := path + ".new"
	if err := os.WriteFile(next, content, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := os.Chtimes(next, modified, modified); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(next, path); err != nil {
		t.Fatal(err)
	}
}

// TestRestart_BaseImageWasReplaced replaces the base image of a guest's disk by another file of
// the same size and modification time. Restarts are refused until the original content is back,
// also in a new file, and a refused rollback does not end the running guest.
func TestRestart_BaseImageWasReplaced(t *testing.T) {
	r := newRig(t, 1)
	r.app = recordingDisk()
	dir := t.TempDir() // the node searches near the file, where other tests must have no copy
	base, moved := filepath.Join(dir, "base.raw"), filepath.Join(dir, "moved.raw")
	content := bytes.Repeat([]byte("base"), baseRecords*1024)
	other := bytes.Clone(content)
	other[len(other)/2]++
	modified := time.Now().Add(-time.Hour)
	placeFile(t, base, content, modified)
	r.extra = diskOn(base)
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(nil))
	r.must(nil, "cluster", "start", r.cluster)
	r.recording(2*baseRecords, bootBudget)
	r.checkpoint()

	placeFile(t, base, other, modified)
	mismatch := func(args ...string) {
		t.Helper()
		r.refused(fault.Mismatch, []string{"guest g1", base, "disk data"}, args...)
	}
	before := r.guestPID()
	mismatch("rollback", r.cluster, "--dry-run")
	mismatch("rollback", r.cluster)
	mismatch("checkpoint", r.cluster) // it could not be restarted
	r.ticking(stepBudget)
	if after := r.guestPID(); after != before {
		t.Errorf("the guest's process is %d after the refused rollback, and was %d before", after, before)
	}

	r.must(nil, "cluster", "stop", r.cluster)
	mismatch("restart", r.cluster, "--dry-run")
	mismatch("restart", r.cluster)

	placeFile(t, moved, content, modified)
	r.must(nil, "restart", r.cluster, "--dry-run")
	placeFile(t, base, content, time.Now()) // a new file with the original content
	r.must(nil, "restart", r.cluster)
	restarted := r.recording(0, stepBudget)
	r.recording(restarted.Records+baseRecords, stepBudget) // it has then read all older records
}

// guestPID returns the process ID of guest 1's QEMU.
func (r *rig) guestPID() int {
	r.Helper()
	var shown struct {
		Guests []struct {
			PID int `json:"pid"`
		} `json:"guests"`
	}
	r.must(&shown, "cluster", "show", r.cluster, "-o", "json")
	if len(shown.Guests) != 1 || shown.Guests[0].PID == 0 {
		r.Fatalf("%+v, want one running guest", shown)
	}
	return shown.Guests[0].PID
}
