package repo

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"

	"fermata/cmd/internal/checkpointid"
	"fermata/cmd/internal/progress"
	"fermata/imageio/baseimage"
	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/vfs/crashfs"
	"fermata/internal/packloss"
	"fermata/protocol/fault"
	"fermata/vmm/diskfile"
	"fermata/vmm/qcow2"
)

const oneGuest = `name: web
guests: [{name: a, kernel: /kernel, memory: 64MiB, disks: [{name: root, size: 1MiB}]}]`

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// storeWeb stores the checkpoint web@1, and the image base.
func storeWeb(t *testing.T, r *repository.Repository) {
	t.Helper()
	ctx, data := t.Context(), bytes.Repeat([]byte("x"), 1<<20)
	w, err := r.NewWriter(repository.WriterConfig{Cluster: "web", Epoch: 1, Node: "n1"})
	must(t, err)
	guest := manifest.Guest{Name: "a", Node: "n1"}
	put := func(kind manifest.Kind, name string, data []byte) {
		ref, err := w.PutBytes(ctx, data)
		must(t, err)
		o := manifest.Object{Kind: kind, Name: name, ID: ref.ID, SizeBytes: uint64(ref.Size)}
		guest.Objects = append(guest.Objects, o)
	}
	put(manifest.KindBootFile, "kernel", data)
	put(manifest.KindDiskData, "root", data)
	put(manifest.KindDiskMap, "root", bytes.Repeat([]byte{0xff}, int(qcow2.ClustersLen(1<<20))))
	written, err := w.Finish(ctx)
	must(t, err)
	must(t, r.Commit(ctx, &manifest.Manifest{
		Cluster: "web", Epoch: 1, CreatedUnixNS: 1, Packs: written.Packs, Spec: []byte(oneGuest),
		Guests: []manifest.Guest{guest},
	}))
	disk := repository.SectionOf(bytes.NewReader(data), 0, 1<<20, extent.Of(extent.Extent{Len: 1 << 20}))
	_, err = baseimage.Add(ctx, r, "base", disk, baseimage.AddOptions{})
	must(t, err)
}

// TestReaders_TellADeleteFromDamage: the packs vanish after the manifest has been read.
func TestReaders_TellADeleteFromDamage(t *testing.T) {
	ctx, m := t.Context(), silentMeter(t)
	for name, c := range map[string]struct {
		cluster string
		read    func(*repository.Repository) error
	}{
		"container refill": {"web", func(r *repository.Repository) error {
			return readGuest(ctx, r, checkpointid.ID{Cluster: "web", Epoch: 1}, "a", func(g savedGuest) error {
				_, err := g.bootBytes(ctx, "kernel")
				return err
			})
		}},
		"disk serve": {"web", func(r *repository.Repository) error {
			_, _, _, err := new(repositoryFlags).openExport(ctx, r, m, []string{"web@1", "a", "root"})
			return err
		}},
		"image export": {manifest.ImageCluster("base"), func(r *repository.Repository) error {
			img, err := baseimage.Find(ctx, r, "base")
			must(t, err)
			file, err := os.Create(filepath.Join(t.TempDir(), "base.raw"))
			must(t, err)
			defer file.Close()
			return exportImage(ctx, r, img, file, diskfile.Raw, m.bytes("export"))
		}},
	} {
		for _, want := range []fault.Class{fault.Corrupt, fault.NotFound} {
			fsys := crashfs.New(1)
			whole, err := repository.Create(ctx, repository.Config{FS: fsys, Dir: "/repo", Patience: -1})
			must(t, err)
			storeWeb(t, whole)
			losing := packloss.Of(fsys, func() {
				if want != fault.NotFound {
					return
				}
				if _, err := prune.Bury(ctx, whole, c.cluster, 1); err != nil {
					t.Error(err)
				}
			})
			r, err := repository.Open(ctx, repository.Config{FS: losing, Dir: "/repo", Patience: -1})
			must(t, err)
			if err := c.read(r); fault.ClassOf(err) != want {
				t.Errorf("%s: %v, want an error of class %s", name, err, want)
			}
		}
	}
}

func TestServedDisk_TellsADeleteFromDamage(t *testing.T) {
	ctx := t.Context()
	r, err := repository.Create(ctx, repository.Config{Dir: filepath.Join(t.TempDir(), "repo")})
	must(t, err)
	storeWeb(t, r)
	_, err = baseimage.Remove(ctx, r, "base")
	must(t, err)
	d, _, export, err := new(repositoryFlags).openExport(ctx, r, silentMeter(t), []string{"web@1", "a", "root"})
	must(t, err)
	defer d.Close()
	_, err = prune.Delete(ctx, r, "web", 1)
	must(t, err)
	if _, err := export.Reader.ReadAt(ctx, make([]byte, 512), 0); fault.ClassOf(err) != fault.NotFound {
		t.Errorf("a read after the delete: %v, want an error of class %s", err, fault.NotFound)
	}
}

func silentMeter(t *testing.T) *meter {
	t.Helper()
	display, err := progress.New(t.Context(), progress.None, io.Discard, false)
	must(t, err)
	return &meter{display: display}
}
