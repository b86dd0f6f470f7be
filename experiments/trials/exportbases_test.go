package trials

import (
	"os"
	"path/filepath"
	"testing"

	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// TestExport_CarriesBaseImages restarts a guest from nothing but an export.
func TestExport_CarriesBaseImages(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	// The nodes of a lab allow only "/", so they search only near the old files.
	site := t.TempDir()
	old, bases := filepath.Join(site, "old"), filepath.Join(site, "bases")
	root, base, top := filepath.Join(old, "root"), filepath.Join(old, "base"), filepath.Join(old, "top.qcow2")
	for _, c := range [][]string{
		{"mkdir", old},
		{"truncate", "-s", "8M", root, base},
		{"qemu-io", "-f", "raw", "-c", "write -P 7 5M 1M", root},
		{"qemu-io", "-f", "raw", "-c", "write -P 8 0 2M", base},
		{"qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", "base", top},
		{"qemu-io", "-c", "write -P 9 1M 64k", top},
	} {
		if err := run(t.Context(), c[0], c[1:]...); err != nil {
			t.Fatal(err)
		}
	}
	r := newDriveRig(t, "name: root, format: raw, read_only: true, path: "+root, "name: data, format: qcow2, path: "+top)
	r.io("data", "write -P 1 0 4k") // the rest of this cluster becomes references
	id, export := r.checkpoint().ID, filepath.Join(t.TempDir(), "export")
	r.must(nil, "checkpoints", "export", id, "-f", export, "--with-bases")
	r.must(nil, "cluster", "stop", r.cluster)
	r.must(nil, "checkpoints", "delete", id)
	r.check(os.RemoveAll(old))

	r.refused(fault.Invalid, []string{"--bases"}, "checkpoints", "import", "-f", export)
	r.must(nil, "checkpoints", "import", "-f", export, "--bases", bases)
	var verified struct {
		Intact     bool
		Unverified []string
	}
	if r.must(&verified, "checkpoints", "verify", id, "-o", "json"); !verified.Intact || len(verified.Unverified) > 0 {
		t.Errorf("verification: %+v, want all of it intact", verified)
	}
	r.must(nil, "restart", r.cluster)
	r.io("root", "read -P 0 0 5M", "read -P 7 5M 1M", "read -P 0 6M 2M")
	r.io("data", "read -P 1 0 4k", "read -P 8 4k 1020k", "read -P 9 1M 64k", "read -P 8 1088k 960k", "read -P 0 2M 6M")
	r.must(nil, "checkpoints", "export", r.checkpoint().ID, "-f", export+"2", "--with-bases") // from the new paths
}
