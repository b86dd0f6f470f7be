package trials

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

// driveRig is a guest without an operating system. The trial uses its drives through QEMU's monitor.
type driveRig struct{ *rig }

// newDriveRig starts a guest with disks, each given as the keys of its specification.
func newDriveRig(t *testing.T, disks ...string) driveRig {
	r := newStoppedDriveRig(t, disks...)
	r.must(nil, "cluster", "start", r.cluster)
	return r
}

// newStoppedDriveRig is like newDriveRig, but does not start the guest.
func newStoppedDriveRig(t *testing.T, disks ...string) driveRig {
	r := driveRig{newRig(t, 1)}
	kernel, spec := filepath.Join(r.Dir, "program"), filepath.Join(r.Dir, "cluster.yaml")
	placeFile(t, kernel, vmmtest.Program(), time.Now())
	placeFile(t, spec, fmt.Appendf(nil, "{name: %s, guests: [{name: g1, accel: tcg, memory: 16MiB, kernel: %s, disks: [{%s}]}]}",
		r.cluster, kernel, strings.Join(disks, "}, {")), time.Now())
	r.start()
	r.must(nil, "cluster", "create", "-f", spec)
	return r
}

// filledFile returns the path of a file of 1 MiB in which every byte is 0xba.
func filledFile(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "base.raw")
	placeFile(t, path, bytes.Repeat([]byte{0xba}, 1<<20), time.Now())
	return path
}

// file returns the path of a file in the guest's directory.
func (r driveRig) file(name string) string {
	r.Helper()
	files, err := filepath.Glob(filepath.Join(r.Dir, "nodes", "*", "state", "guests", "*", name))
	if err != nil || len(files) != 1 {
		r.Fatalf("files %v, %v, want one %s", files, err, name)
	}
	return files[0]
}

type qmpArguments = map[string]any

// monitor executes a command on the monitor of the watchdog, which does not use it between checkpoints.
func (r driveRig) monitor(command string, arguments qmpArguments, result any) {
	r.Helper()
	mon, err := qmp.Dial(r.Context(), r.file("guard.sock"))
	if err != nil {
		r.Fatal(err)
	}
	defer mon.Close()
	if err := mon.Execute(r.Context(), command, arguments, result); err != nil {
		r.Fatal(err)
	}
}

// driveInfo is a drive in the answer to query-block.
type driveInfo struct {
	QDev      string
	Removable bool
	Inserted  struct {
		Node    string                  `json:"node-name"`
		Bitmaps []struct{ Name string } `json:"dirty-bitmaps"`
		Cache   map[string]bool
	}
}

func (r driveRig) drive(disk string) driveInfo {
	r.Helper()
	var all []driveInfo
	r.monitor("query-block", qmpArguments{}, &all)
	i := slices.IndexFunc(all, func(d driveInfo) bool { return slices.Contains(strings.Split(d.QDev, "/"), "disk-"+disk) })
	if i < 0 {
		r.Fatalf("drives %+v, want disk %s", all, disk)
	}
	return all[i]
}

// io runs commands of qemu-io on a drive. QEMU prints their outcome to its log.
func (r driveRig) io(disk string, commands ...string) {
	r.Helper()
	log := func() string {
		b, err := os.ReadFile(r.file("qemu.log"))
		if err != nil {
			r.Fatal(err)
		}
		return string(b)
	}
	device := r.drive(disk).QDev
	for _, c := range commands {
		before, said := len(log()), ""
		r.monitor("human-monitor-command", qmpArguments{"command-line": fmt.Sprintf("qemu-io -d %s %q", device, c)}, nil)
		waittest.Until(r.T, stepBudget, "the outcome of "+c, func() bool {
			said = log()[before:]
			return strings.Contains(said, "ops/sec") || strings.Contains(said, "failed")
		})
		if strings.Contains(said, "failed") {
			r.Errorf("disk %s: %s: %s", disk, c, said)
		}
	}
}

// exports exports a disk of a checkpoint, and runs commands of qemu-io on the image.
func (r driveRig) exports(id, disk string, commands ...string) {
	r.Helper()
	args := []string{filepath.Join(r.TempDir(), disk)}
	r.must(nil, "checkpoints", "disk", "export", id, "g1", disk, args[0])
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	if err := run(r.Context(), "qemu-io", args...); err != nil {
		r.Error(err)
	}
}

// drivesReport is what the commands checkpoint and restart report about the disks of a guest.
type drivesReport struct {
	Read  int64  `json:"disk_read_bytes"`
	Whole string `json:"disks_full_reason"`
	Disks []struct {
		Name string
		Size int64 `json:"size_bytes"`
		Data int64 `json:"data_bytes"`
	}
}

// reads takes a checkpoint, which must read that many KiB of disks. whole is a part of its reason for
// reading disks whole, or empty if it must have none.
func (r driveRig) reads(kib int64, whole string, flags ...string) {
	r.Helper()
	var cp struct{ Guests []drivesReport }
	r.must(&cp, append([]string{"checkpoint", r.cluster, "-o", "json"}, flags...)...)
	if got := cp.Guests[0]; got.Read != kib<<10 || !strings.Contains(got.Whole, whole) || whole == "" && got.Whole != "" {
		r.Errorf("the checkpoint has read %d KiB (%q), want %d KiB (%q)", got.Read>>10, got.Whole, kib, whole)
	}
}

// TestDisks_Kinds takes every kind of disk through full and incremental checkpoints, and restarts.
func TestDisks_Kinds(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	base, top := filledFile(t), filepath.Join(t.TempDir(), "top.qcow2")
	for _, c := range [][]string{
		{"qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", base, top},
		{"qemu-io", "-c", "write -P 9 960k 64k", top},
	} {
		if err := run(t.Context(), c[0], c[1:]...); err != nil {
			t.Fatal(err)
		}
	}
	r := newDriveRig(t,
		"name: raw, format: raw, size: 8MiB, path: "+base,
		"name: chain, format: qcow2, bus: virtio-scsi, path: "+top,
		"name: empty, size: 128GiB, no_flush: true",
		"name: fixed, format: qcow2, read_only: true, path: "+top,
		"name: cd, format: raw, cdrom: true, path: "+base,
	)
	if !r.drive("cd").Removable || r.drive("chain").QDev != "disk-chain" || !r.drive("empty").Inserted.Cache["no-flush"] {
		t.Error("cdrom, bus or no_flush has not reached QEMU")
	}
	writable := []string{"raw", "chain", "empty"}
	for _, disk := range writable {
		r.io(disk, "write -P 1 0 512k")
	}
	r.io("empty", "write -P 2 100G 64k")
	r.reads(3*512+64, "raw, chain, empty: first live checkpoint since the cluster was started")

	for _, disk := range writable {
		r.io(disk, "write -P 3 4k 4k", "discard 128k 128k", "write -z 256k 128k")
	}
	r.io("raw", "write -P 4 644k 4k") // a new cluster, whose rest is the base image's
	r.reads(4+4+8+64, "")             // the bitmap of the large disk has a bit for two pages
	r.reads(0, "")

	r.monitor("block_resize", qmpArguments{"node-name": r.drive("chain").Inserted.Node, "size": 4 << 20}, nil)
	r.io("chain", "write -P 5 3M 64k")
	r.reads(320, "chain: it was resized from 1048576 to 4194304 bytes")
	r.reads(3*320, "--audit", "--audit")

	var dry struct{ Plan []drivesReport }
	r.must(&dry, "rollback", r.cluster, "--dry-run", "-o", "json")
	got := map[string][2]int64{}
	for _, d := range dry.Plan[0].Disks {
		got[d.Name] = [2]int64{d.Size >> 20, d.Data >> 10}
	}
	if want := map[string][2]int64{"raw": {8, 320}, "chain": {4, 320}, "empty": {128 << 10, 320}, "fixed": {1, 0}, "cd": {1, 0}}; !maps.Equal(got, want) {
		t.Errorf("sizes in MiB and data in KiB: %v, want %v", got, want)
	}

	back := func() {
		for _, disk := range writable {
			r.io(disk, "write -P 6 0 1M")
		}
		var from struct {
			ID string `json:"checkpoint_id"`
		}
		r.must(&from, "rollback", r.cluster, "-o", "json")
		r.exports(from.ID, "raw", "read -P 0 128k 256k", "read -P 4 644k 4k", "read -P 0xba 648k 376k", "read -P 0 1M 7M")
		r.exports(from.ID, "chain", "read -P 3 4k 4k", "read -P 0xba 512k 448k", "read -P 9 960k 64k", "read -P 5 3M 64k")
		r.exports(from.ID, "empty", "read -P 2 100G 64k")
		for _, disk := range writable {
			r.io(disk, "read -P 1 0 4k", "read -P 3 4k 4k", "read -P 1 8k 120k", "read -P 0 128k 256k", "read -P 1 384k 128k")
		}
		r.io("raw", "read -P 0xba 512k 132k", "read -P 4 644k 4k", "read -P 0xba 648k 376k", "read -P 0 1M 7M")
		r.io("chain", "read -P 0xba 512k 448k", "read -P 9 960k 64k", "read -P 0 1M 2M", "read -P 5 3M 64k")
		r.io("empty", "read -P 0 512k 1M", "read -P 2 100G 64k")
		r.io("fixed", "read -P 0xba 0 960k", "read -P 9 960k 64k")
		r.io("cd", "read -P 0xba 0 1M")
	}
	back()
	r.reads(448+512, "") // the clusters that raw and chain have gained stay theirs after a rollback in place
	r.checkpoint("--mode", "stop")
	back()
}

// TestDisks_ReadWholeWhenInDoubt disturbs the record of a guest's writes in several ways.
func TestDisks_ReadWholeWhenInDoubt(t *testing.T) {
	r := newDriveRig(t, "name: data, size: 8MiB")
	node := r.drive("data").Inserted.Node
	bitmaps := func(command string) {
		for _, b := range r.drive("data").Inserted.Bitmaps {
			r.monitor("block-dirty-bitmap-"+command, qmpArguments{"node": node, "name": b.Name}, nil)
		}
	}
	r.io("data", "write -P 1 0 1M")
	r.reads(1024, "first")
	for command, reason := range map[string]string{"remove": "no longer has the bitmap", "disable": "has disabled the bitmap"} {
		bitmaps(command)
		r.reads(1024, reason)
	}

	r.io("data", "write -P 2 0 4k")
	bitmaps("clear")
	r.refused(fault.Internal, []string{"a write was not tracked", "data"}, "checkpoint", r.cluster, "--audit")
	r.reads(1024, "could not be stored")

	r.monitor("blockdev-add", qmpArguments{"driver": "null-co", "node-name": "target", "size": 8 << 20}, nil)
	r.monitor("blockdev-backup", qmpArguments{"job-id": "theirs", "device": node, "target": "target", "sync": "none"}, nil)
	for _, mode := range []string{"auto", "stop"} {
		r.refused(fault.Aborted, []string{"backup job, theirs", "block-job-cancel"}, "checkpoint", r.cluster, "--mode", mode)
	}
	r.monitor("block-job-cancel", qmpArguments{"device": "theirs"}, nil)
	waittest.Until(t, stepBudget, "the end of the job", func() bool { return r.drive("data").Inserted.Node == node })
	r.reads(1024, "has run a backup job")

	if err := r.RenewAgent(t.Context(), "n1", "", r.cluster, 1); err != nil {
		t.Fatal(err)
	}
	r.reads(1024, "agent was restarted")
	r.reads(0, "")

	r.monitor("qom-set", qmpArguments{"path": r.drive("data").QDev, "property": "drive", "value": "target"}, nil)
	r.refused(fault.Invalid, []string{"moved disk data"}, "checkpoint", r.cluster, "--mode", "stop")
}

// TestDisks_BlockDevice changes a base image without changing the times of its device node.
func TestDisks_BlockDevice(t *testing.T) {
	file := filledFile(t)
	device := mustrun.LoopDevice(t, file)
	r := newDriveRig(t, "name: data, format: raw, path: "+device, "name: cd, cdrom: true, format: raw, path: "+device)
	r.io("data", "write -P 1 0 4k")
	r.reads(64, "first")
	r.must(nil, "rollback", r.cluster)
	r.io("data", "read -P 1 0 4k", "read -P 0xba 4k 1020k")
	r.io("cd", "read -P 0xba 0 1M")

	r.must(nil, "cluster", "stop", r.cluster)
	if err := os.WriteFile(file, make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := run(t.Context(), "blockdev", "--flushbufs", device); err != nil {
		t.Fatal(err)
	}
	r.refused(fault.Mismatch, []string{device, "has changed"}, "restart", r.cluster)
}
