package nodeagent

import (
	"archive/tar"
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fermata/imageio/repository"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

func TestCheckGuests_AcceptsWhatBoots(t *testing.T) {
	b, req := checkRig(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	file := func(name string, content []byte) string {
		path := filepath.Join(dir, name)
		must(os.WriteFile(path, content, 0o600))
		return path
	}
	sectors := make([]byte, 1<<20)
	sectors[0], sectors[510], sectors[511] = 0xeb, 0x55, 0xaa
	var archive bytes.Buffer // fit for data, but not to boot from
	w := tar.NewWriter(&archive)
	must(w.WriteHeader(&tar.Header{Name: "input"}))
	must(w.Close())
	kernel, root, data := file("kernel", []byte{1, 2, 3, 4}), file("root", sectors), file("data", archive.Bytes())
	layered := filepath.Join(dir, "layered")
	must(exec.Command("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", root, layered).Run())

	// As after `image add`, the agent has not seen the pack yet.
	repo, err := repository.Open(t.Context(), repository.Config{Dir: b.agent.cfg.Repository.Dir})
	must(err)
	writer, err := repo.NewWriter(repository.WriterConfig{Cluster: "other", Epoch: 1, Node: "n2"})
	must(err)
	ref, err := writer.PutBytes(t.Context(), sectors)
	must(err)
	result, err := writer.Finish(t.Context())
	must(err)
	content := storage.ObjectOf(storage.KindDiskBase, "os", ref)
	req.Create.Images, req.Create.Packs = nil, result.Packs

	type disks = []*api.DiskSpec
	raw := func(path string) *api.DiskSpec {
		return &api.DiskSpec{Name: filepath.Base(path), Path: path, Format: "raw"}
	}
	stored := &api.DiskSpec{Name: "os", Image: "os", ImageContent: content}
	blank := &api.DiskSpec{Name: "blank", SizeBytes: 1 << 20}
	cd := &api.DiskSpec{Name: "cd", Image: "os", ImageContent: content, ReadOnly: true, Cdrom: true, Bus: api.BusSCSI}
	for name, c := range map[string]struct {
		kernel  string
		disks   disks
		refusal string
	}{
		"a kernel and data":       {kernel: kernel, disks: disks{raw(data), blank, stored}},
		"a disk and data":         {disks: disks{raw(root), raw(data), blank}},
		"a backing file":          {disks: disks{{Name: "top", Path: layered, Format: "qcow2"}}},
		"a stored image and data": {disks: disks{stored, raw(data), blank}},
		"an installation":         {disks: disks{blank, cd}},
		"only data":               {disks: disks{raw(data)}, refusal: "disk data: " + data},
	} {
		req.Create.Guests[0].Kernel, req.Create.Guests[0].Disks = c.kernel, c.disks
		checked, err := b.check(req)
		if checked != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%s: checked %t, %v", name, checked, err)
		}
	}
}
