package hostfile

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/vmm/qemu"
)

func qemuImg(t *testing.T, args ...string) {
	t.Helper()
	mustrun.Need(t, mustrun.QEMU)
	if out, err := exec.Command("qemu-img", args...).CombinedOutput(); err != nil {
		t.Fatalf("qemu-img %s: %v: %s", strings.Join(args, " "), err, out)
	}
}

// makeImage creates an overlay in dir whose header names backing, and returns its path.
func makeImage(t *testing.T, dir, name, format, backing string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	qemuImg(t, "create", "-q", "-u", "-f", "qcow2", "-F", format, "-b", backing, path, "1M")
	return path
}

// TestOpenChain checks that the rules apply to each backing file, because an image's content names
// the next one.
func TestOpenChain(t *testing.T) {
	rules, allowed, outside, _ := tree(t)
	files := NewFiles(rules, AnswerBudget)
	good := makeImage(t, allowed, "relative.qcow2", "raw", "file")
	deep := makeImage(t, allowed, "deep.qcow2", "qcow2", good)
	top, err := files.OpenChain(t.Context(), deep, qemu.QCOW2)
	if err != nil {
		t.Fatal(err)
	}
	defer files.CloseChain(top)
	if b := top.Backing; b == nil || b.Path != good || b.Backing == nil || b.Backing.Path != filepath.Join(allowed, "file") || b.Backing.Format != qemu.Raw {
		t.Errorf("backing files of %s: %+v, want %s and the raw file", deep, b, good)
	}
	loop := makeImage(t, allowed, "loop.qcow2", "raw", "file")
	qemuImg(t, "rebase", "-u", "-f", "qcow2", "-F", "qcow2", "-b", loop, loop)
	external := filepath.Join(allowed, "external.qcow2")
	qemuImg(t, "create", "-q", "-f", "qcow2", "-o", "data_file="+filepath.Join(outside, "data"), external, "1M")
	nameless := filepath.Join(allowed, "nameless.qcow2")
	qemuImg(t, "create", "-q", "-u", "-f", "qcow2", "-F", "vmdk", "-b", filepath.Join(allowed, "file"), nameless, "1M")

	for path, c := range map[string]struct {
		class fault.Class
		says  string
	}{
		makeImage(t, allowed, "outside.qcow2", "raw", filepath.Join(outside, "file")): {fault.Denied, "allowed_paths"},
		makeImage(t, allowed, "dots.qcow2", "raw", "../outside/file"):                 {fault.Denied, "allowed_paths"},
		makeImage(t, allowed, "protocol.qcow2", "raw", "nbd:localhost:1"):             {fault.Invalid, "not a file"},
		makeImage(t, allowed, "json.qcow2", "raw", `json:{"driver":"null-co"}`):       {fault.Invalid, "not a file"},
		loop:     {fault.Invalid, "more than 16"},
		external: {fault.Invalid, "another file"},
		nameless: {fault.Invalid, "qemu-img rebase"},
	} {
		top, err := files.OpenChain(t.Context(), path, qemu.QCOW2)
		if fault.ClassOf(err) != c.class || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v, want class %s and %q", filepath.Base(path), err, c.class, c.says)
		}
		files.CloseChain(top)
	}
}
