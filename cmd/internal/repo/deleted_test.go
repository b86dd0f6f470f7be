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
	ref, err := w.PutBytes(ctx, data)
	must(t, err)
	written, err := w.Finish(ctx)
	must(t, err)
	guest := manifest.Guest{Name: "a", Node: "n1"}
	for kind, name := range map[manifest.Kind]string{
		manifest.KindBootFile: "kernel", manifest.KindDiskData: "root", manifest.KindDiskMap: "root",
	} {
		guest.Objects = append(guest.Objects, manifest.Object{Kind: kind, Name: name, ID: ref.ID, SizeBytes: 1 << 20})
	}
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
	ctx := t.Context()
	display, err := progress.New(ctx, progress.None, io.Discard, false)
	must(t, err)
	m := &meter{display: display}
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
