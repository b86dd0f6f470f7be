package trials

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"fermata/protocol/fault"
)

// It takes about 1 minute.
func TestLong_Up_NamesWhatIsWrongWithAnImage(t *testing.T) {
	r := newRig(t, 1)
	r.start()
	up := func(cluster, image string, more ...string) []string {
		return append([]string{"up", cluster, "--image", image, "--memory", "16MiB", "--accel", "tcg"}, more...)
	}
	r.refused(fault.NotFound, []string{"image halts"}, up("sim", "halts")...)
	r.must(nil, "image", "add", "halts", r.writeDisk("halts", map[int]string{0: "\xf4\xeb\xfd"}))
	r.refused(fault.Mismatch, []string{"CPU model Hasswell", "closest is Haswell"},
		up("sim", "halts", "--cpu", "Hasswell")...)
	r.must(nil, "image", "add", "blank", r.writeDisk("blank", nil))
	// The failed commands have left no cluster with this name.
	r.refused(fault.Deadline, []string{"keeps running", "fermata cluster wait sim/g1"},
		up("sim", "halts", "--timeout", "1s")...)
	r.refused(fault.Exists, []string{"choose another name"}, up("sim", "halts")...)
	r.refused(fault.Invalid, []string{"guest g1: nothing to boot: no disk has boot code"}, up("blank", "blank")...)

	// Without cloud_init, nobody can log in. The file's name for the cluster gives way.
	file := filepath.Join(r.Dir, "cluster.yaml")
	const spec = "{name: sim, guests: [{name: a, memory: 16MiB, accel: tcg, disks: [{name: d, image: halts}]}]}"
	r.check(os.WriteFile(file, []byte(spec), 0o644))
	r.must(nil, "up", r.cluster, "-f", file)
	r.refused(fault.Exists, []string{"halts"}, "image", "save", "halts", r.cluster+"/a")
	r.refused(fault.NotFound, []string{"no guest b"}, "image", "save", "copy", r.cluster+"/b")
	r.refused(fault.NotFound, []string{"no disk e"}, "image", "save", "copy", r.cluster+"/a", "--disk", "e")
	r.refused(fault.Invalid, []string{"no network with a gateway"}, "forward", r.cluster+"/a", "0:80")
	var saved, again, original struct{ ID string }
	r.must(&saved, "image", "save", "copy", r.cluster+"/a", "-o", "json")
	ids := r.checkpointIDs()
	if len(ids) != 1 {
		t.Fatalf("checkpoints %v, want one", ids)
	}
	r.must(&again, "image", "save", "again", ids[0]+"/a", "--disk", "d", "-o", "json")
	r.must(&original, "image", "show", "halts", "-o", "json")
	if saved.ID == "" || saved != original || again != original {
		t.Errorf("saved %v and %v, want %v", saved, again, original)
	}
	r.moveToALargerDisk(up)
}

// countsBoots is a boot sector. It adds one to the first byte of the second sector, and prints # and that number.
// Then it prints a if the processor has AVX2, a part of x86-64-v3, and otherwise A.
const countsBoots = "\x31\xc0\x8e\xc0\x8e\xd8\xbb\x00\x80\xb9\x02\x00\x30\xf6" + // sector 2, at 0:8000
	"\xb8\x01\x02\xcd\x13\xfe\x07\xb8\x01\x03\xcd\x13" + // read, increment, write
	"\xba\xf8\x03\xb0#\xee\x8a\x07\x04\x30\xee" + // print
	"\x66\xb8\x07\x00\x00\x00\x66\x31\xc9\x0f\xa2" + // CPUID, leaf 7
	"\x88\xd8\x24\x20\x0c\x41\xba\xf8\x03\xee\xf4\xeb\xfd" // print bit 5 of EBX, halt

// moveToALargerDisk takes the way that the help of up describes, with a reboot before it, and down after it.
func (r *rig) moveToALargerDisk(up func(cluster, image string, more ...string) []string) {
	r.must(nil, "image", "add", "counts", r.writeDisk("counts", map[int]string{0: countsBoots}))
	r.cluster = "small"
	r.must(nil, up("small", "counts", "--wait=false", "--cpu", "host")...)
	r.awaitOnConsole("g1", "#1a")
	r.checkpoint() // the next one is incremental
	r.must(nil, "reboot", "small/g1", "--force", "--wait=false")
	r.awaitOnConsole("g1", "#2")
	r.must(nil, "image", "save", "grown", r.checkpoint("--audit").ID+"/g1")
	ids := r.checkpointIDs()
	r.must(nil, "branch", ids[1], "--as", "twig")

	type down struct {
		Existed bool
		Deleted []string `json:"deleted_checkpoints"`
		Kept    []string `json:"kept_checkpoints"`
	}
	takeDown := func(want down, flags ...string) {
		r.Helper()
		var got down
		r.must(&got, append([]string{"down", "small", "-o", "json"}, flags...)...)
		if fmt.Sprint(got) != fmt.Sprint(want) {
			r.Errorf("down %v: %+v, want %+v", flags, got, want)
		}
	}
	takeDown(down{Existed: true, Kept: ids})
	takeDown(down{Kept: ids})
	takeDown(down{Deleted: ids}, "--delete-checkpoints")
	takeDown(down{}, "--delete-checkpoints")
	r.refused(fault.NotFound, []string{"smal"}, "down", "smal")

	// The branch and the image have outlasted the checkpoint from which they came.
	r.cluster = "twig"
	r.must(nil, "reboot", "twig/g1", "--force", "--wait=false")
	r.awaitOnConsole("g1", "#3")
	r.cluster = "large"
	r.must(nil, up("large", "grown", "--disk-size", "8MiB", "--wait=false")...)
	r.awaitOnConsole("g1", "#3A")
	var disk struct {
		Size int `json:"size_bytes"`
	}
	if r.must(&disk, "image", "save", "large", r.checkpoint().ID+"/g1", "-o", "json"); disk.Size != 8<<20 {
		r.Errorf("the disk has %d bytes", disk.Size)
	}
	r.refused(fault.Invalid, []string{"size"}, up("shrunk", "large", "--disk-size", "4MiB")...)
	r.refused(fault.NotFound, nil, "cluster", "show", "shrunk")
}

// TestLong_Down_WithALostNode cuts off the node of one of two guests. It takes about 3 minutes.
func TestLong_Down_WithALostNode(t *testing.T) {
	r := newWaitingRig(t, 2, "--lease", fenceLease.String())
	r.start()
	r.must(nil, "image", "add", "halts", r.writeDisk("halts", map[int]string{0: "\xf4\xeb\xfd"}))
	file := filepath.Join(r.Dir, "cluster.yaml")
	const spec = "{name: trial, defaults: {memory: 16MiB, accel: tcg, disks: [{name: d, image: halts}]}, " +
		"guests: [{name: a, node: n1}, {name: b, node: n2}]}"
	r.check(os.WriteFile(file, []byte(spec), 0o644))
	r.must(nil, "up", "-f", file)
	r.plug(false)
	r.refused(fault.Unavailable, []string{"may still run: b on n2", "--force"}, "down", r.cluster)
	var got struct {
		Ended       []string `json:"ended_guests"`
		Unconfirmed []string `json:"unconfirmed_guests"`
	}
	if r.must(&got, "down", r.cluster, "--force", "-o", "json"); fmt.Sprint(got) != "{[a] [b on n2]}" {
		r.Errorf("down --force reports %+v", got)
	}
	r.refused(fault.NotFound, nil, "cluster", "show", r.cluster)
	r.plug(true)
}
