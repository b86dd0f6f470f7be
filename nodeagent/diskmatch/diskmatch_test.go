package diskmatch_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/imageio/repository"
	"fermata/nodeagent/diskmatch"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/qemu"
	"fermata/vmm/vmmtest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// image returns a sparse file with a 1 at each of the offsets.
func image(t *testing.T, size int64, offsets ...int64) string {
	f, err := os.Create(filepath.Join(t.TempDir(), "image"))
	must(t, err)
	for _, off := range offsets {
		_, err := f.WriteAt([]byte{1}, off)
		must(t, err)
	}
	must(t, errors.Join(f.Truncate(size), f.Close()))
	return f.Name()
}

// waiting adopts a QEMU that waits for a saved state. It has a disk for each of the drives.
func waiting(t *testing.T, drives ...string) *qemu.Machine {
	socket := filepath.Join(t.TempDir(), "qmp")
	cmd := exec.Command("qemu-system-x86_64", "-nodefaults", "-display", "none", "-m", "16", "-S", "-incoming", "defer", "-qmp", "unix:"+socket+",server=on,wait=off")
	for _, d := range drives {
		cmd.Args = append(cmd.Args, "-drive", "if=virtio,format=raw,file.locking=off,file="+d)
	}
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	waittest.Until(t, time.Minute, "QEMU to listen", func() bool {
		listens, err := vmmtest.Listens(socket)
		must(t, err)
		return listens
	})
	m, err := qemu.Adopt(t.Context(), "g1", socket, t.TempDir())
	must(t, err)
	t.Cleanup(func() { must(t, m.Detach()) })
	return m
}

func TestCompare(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	const size = 5<<20 + 512
	ctx := t.Context()
	files := map[string]string{"a": image(t, size, 7, 3000000), "b": image(t, size, 8)}
	a, b := files["a"]+",id=a", files["b"]+",id=b"
	repo, err := repository.Create(ctx, repository.Config{Dir: filepath.Join(t.TempDir(), "repository")})
	must(t, err)
	w, err := repo.NewWriter(repository.WriterConfig{Cluster: "sim", Epoch: 7, Node: "n1"})
	must(t, err)
	m := waiting(t, a, b)
	c := diskmatch.Checkpoint{Image: &api.GuestImage{Guest: "g1", Checkpoint: "sim@7"}, Disks: m.State().Fingerprint.Disks}
	for name, file := range files {
		content, err := os.ReadFile(file)
		must(t, err)
		ref, err := w.PutBytes(ctx, content)
		must(t, err)
		c.Image.Objects = append(c.Image.Objects, storage.ObjectOf(storage.KindDiskData, name, ref))
	}
	stored, err := w.Finish(ctx)
	must(t, err)
	c.Reader, err = repo.NewReader(ctx, stored.Packs)
	must(t, err)
	must(t, c.Compare(ctx, m.Disks()))

	for name, tc := range map[string]struct {
		drives []string
		says   string
	}{
		"hole for data": {[]string{image(t, size, 7), b}, "byte 3000000"},
		"data in hole":  {[]string{a, image(t, size, 8, size-1)}, "byte 5243391"},
		"larger":        {[]string{a, image(t, 2*size, 8)}, "bytes instead of"},
		"swapped":       {[]string{b, a}, "`fermata checkpoints disk export sim@7 g1 a " + files["b"] + " --overwrite -f raw`"},
		"missing":       {[]string{a}, "disk b is missing"},
		"additional":    {[]string{a, b, image(t, size)}, "not in the checkpoint"},
	} {
		if err := c.Compare(ctx, waiting(t, tc.drives...).Disks()); fault.ClassOf(err) != fault.Mismatch || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("%s: %v, want a mismatch and %q", name, err, tc.says)
		}
	}
}
