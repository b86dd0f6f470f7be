package trials

import (
	"os"
	"path/filepath"
	"testing"

	"fermata/protocol/fault"
)

func TestUp_NamesWhatIsWrongWithAnImage(t *testing.T) {
	r := newRig(t, 1)
	r.start()
	up := func(cluster, image string, more ...string) []string {
		return append([]string{"up", cluster, "--image", image, "--memory", "16MiB", "--accel", "tcg"}, more...)
	}
	r.refused(fault.NotFound, []string{"image halts"}, up("sim", "halts")...)
	r.must(nil, "image", "add", "halts", r.writeDisk("halts", map[int]string{0: "\xf4\xeb\xfd"}))
	r.must(nil, "image", "add", "blank", r.writeDisk("blank", nil))
	// The failed start has left no cluster with this name.
	r.refused(fault.Deadline, []string{"keeps running", "needs cloud-init and sshd"},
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
}
