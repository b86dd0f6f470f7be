package main

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/view"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
)

const goldenData = 256 << 10

// withGolden changes to a new directory with the file "golden.img" and the repository "repo", which
// has that file as image "golden". It returns the file's content.
func withGolden(t *testing.T) []byte {
	t.Chdir(t.TempDir())
	t.Setenv("FERMATA_REPOSITORY", "repo")
	disk := make([]byte, 3<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(disk[:goldenData])
	if err := os.WriteFile("golden.img", disk, 0o600); err != nil {
		t.Fatal(err)
	}
	succeeds(t, nil, "repo", "create", "repo")
	if d := document[view.BaseImage](t, "image", "add", "golden", "golden.img"); d.Format != "raw" || d.SizeBytes != 3<<20 || d.DataBytes != goldenData {
		t.Fatalf("%+v", d)
	}
	return disk
}

// commitOnGolden commits a checkpoint of two equal guests. Their memory caches two pages of base.
// Their disks begin with written; held is the first byte of their maps.
func commitOnGolden(t *testing.T, epoch uint64, base, written []byte, held byte) {
	t.Helper()
	r, err := repository.Open(t.Context(), repository.Config{Dir: "repo"})
	if err != nil {
		t.Fatal(err)
	}
	m := &manifest.Manifest{Cluster: "demo", Epoch: epoch}
	w, err := r.NewCopier(t.Context(), m.Round())
	if err != nil {
		t.Fatal(err)
	}
	var objects []manifest.Object
	for kind, data := range map[manifest.Kind][]byte{
		manifest.KindMemory: base[:8192], manifest.KindDiskBase: base, manifest.KindDiskMap: {held, 0, 0, 0, 0, 0},
		manifest.KindDiskData: slices.Concat(written, make([]byte, len(base)-len(written))),
	} {
		ref, err := w.PutBytes(t.Context(), data)
		if err != nil {
			t.Fatal(err)
		}
		objects = append(objects, manifest.Object{Kind: kind, Name: "root", ID: ref.ID, SizeBytes: uint64(ref.Size)})
	}
	res, err := w.Finish(t.Context())
	m.Packs, m.Guests = res.Packs, []manifest.Guest{{Name: "a", Objects: objects}, {Name: "b", Objects: objects}}
	if err := errors.Join(err, r.Commit(t.Context(), m)); err != nil {
		t.Fatal(err)
	}
}

// exitsWith runs a command that must fail, and looks for a text in its output.
func exitsWith(t *testing.T, status int, args, says string) {
	t.Helper()
	if r := fermata(t, nil, strings.Fields(args)...); r.status != status || !strings.Contains(r.stdout+r.stderr, says) {
		t.Errorf("fermata %s: %+v; want status %d and %q", args, r, status, says)
	}
}

func TestImage_AddExportRemove(t *testing.T) {
	disk := withGolden(t)
	succeeds(t, nil, "image", "export", "golden", "out.qcow2")
	if d := document[view.BaseImage](t, "image", "add", "again", "out.qcow2"); d.Format != "qcow2" || d.StoredBytes != 0 {
		t.Errorf("%+v; want nothing stored twice", d)
	}
	succeeds(t, nil, "image", "remove", "golden")
	succeeds(t, nil, "image", "export", "again", "out.raw", "--format", "raw")
	if got, err := os.ReadFile("out.raw"); err != nil || !bytes.Equal(got, disk) {
		t.Errorf("the exported image differs (%v)", err)
	}
	if err := errors.Join(os.Truncate("out.qcow2", 400<<10), os.Link("out.qcow2", "guest.raw")); err != nil {
		t.Fatal(err)
	}
	exitsWith(t, 4, "image add again golden.img", "the name is taken")
	exitsWith(t, 2, "image add ../up golden.img", "invalid name")
	exitsWith(t, 3, "image add x nowhere", "no such file")
	exitsWith(t, 2, "image add x guest.raw", "--format")
	exitsWith(t, 10, "image add half out.qcow2", "beyond the end of its file")
	exitsWith(t, 3, "image show half", "fermata image list") // it was refused before anything was stored
	exitsWith(t, 10, "image add half out.qcow2 --force", "beyond the end of its file")
	exitsWith(t, 3, "image show half", "run it again")
	exitsWith(t, 3, "image show golden", "fermata image list")
	exitsWith(t, 4, "image export again out.qcow2", "exists already")
	exitsWith(t, 2, "repo prune --cluster=-again", "must not begin")
	if d := document[view.BaseImages](t, "image", "list").Images; len(d) != 2 || d[0].State != "ready" || d[1].State != "unfinished" {
		t.Errorf("%+v", d)
	}
	if d := document[view.ImageRemoval](t, "image", "remove", "again"); d.FreedBytes < goldenData {
		t.Errorf("%+v", d)
	}
}

func TestImage_StatsAndDiff(t *testing.T) {
	disk := withGolden(t)
	written := slices.Clone(disk[:64<<10])
	written[5000]++
	commitOnGolden(t, 1, disk, nil, 0)
	commitOnGolden(t, 2, disk, written, 1) // one page of the first cluster
	commitOnGolden(t, 3, disk, written, 3) // zeros in the second one, which change only the map
	for other, want := range map[string]uint64{"demo@1": 4096, "demo@3": 64 << 10} {
		d := document[view.CheckpointDiff](t, "checkpoints", "diff", "demo@2", other)
		if len(d.Guests) != 2 || d.Guests[0].Changed != (view.Parts{DiskBytes: want}) {
			t.Errorf("%+v; want %d bytes of the disk", d, want)
		}
	}
	s := document[view.RepoStats](t, "repo", "stats")
	if len(s.Images) != 1 || len(s.Checkpoints) != 3 || s.BaseBytes != goldenData || s.Checkpoints[0].NewBytes != 0 ||
		s.Checkpoints[1].Parts != (view.Parts{MemoryBytes: 2 * 8192, DiskBytes: 2 * 64 << 10, BaseBytes: goldenData}) {
		t.Errorf("%+v", s)
	}
	if d := document[view.RepoPrune](t, "repo", "prune", "--keep-last", "1"); len(d.Checkpoints) != 3 {
		t.Errorf("%+v; want no verdict on the image", d)
	}
	if d := document[view.ImageUse](t, "image", "show", "golden"); !slices.Equal(d.Checkpoints, []string{"demo@3"}) {
		t.Errorf("%+v", d)
	}
}

func TestImage_CopyExportImport(t *testing.T) {
	commitOnGolden(t, 1, withGolden(t), nil, 0)
	succeeds(t, nil, "checkpoints", "export", "demo@1", "-f", "export")
	succeeds(t, nil, "repo", "create", "there")
	succeeds(t, nil, "checkpoints", "import", "-f", "export", "--repository", "there")
	succeeds(t, nil, "image", "add", "golden", "export", "--repository", "there") // any other content
	exitsWith(t, 4, "repo copy --to there --image golden", "the name is taken")
	succeeds(t, nil, "image", "remove", "golden", "--repository", "there")
	for _, present := range []bool{false, true} {
		if d := document[view.RepoCopies](t, "repo", "copy", "--to", "there"); !slices.Equal(d.Images, []view.RepoCopy{{ID: "golden", Present: present}}) {
			t.Errorf("%+v; want no new data, because the checkpoint has brought it", d)
		}
	}
	if c := document[view.RepoCheck](t, "repo", "check", "--read-data", "--repository", "there"); c.Images != 1 || c.Checkpoints != 1 {
		t.Errorf("%+v", c)
	}
}

func TestImage_RepairFromTheOriginal(t *testing.T) {
	disk := withGolden(t)
	packs, _ := filepath.Glob("repo/packs/*/*.pack")
	commitOnGolden(t, 1, disk, nil, 0)
	data, err := os.ReadFile(packs[0])
	if err != nil {
		t.Fatal(err)
	}
	data[len(data)/2]++
	if err := os.WriteFile(packs[0], data, 0o600); err != nil {
		t.Fatal(err)
	}
	exitsWith(t, 10, "image export golden out", "corrupt")
	exitsWith(t, 10, "image verify golden", "under another name")
	exitsWith(t, 10, "repo check", "image:golden,demo@1:a+b")
	if d := document[view.ImageUse](t, "image", "show", "golden"); d.State != "damaged" {
		t.Errorf("%+v", d)
	}
	succeeds(t, nil, "image", "add", "spare", "golden.img")
	succeeds(t, nil, "repo", "repair")
	succeeds(t, nil, "image", "remove", "spare")
	succeeds(t, nil, "repo", "check")
	succeeds(t, nil, "image", "verify", "golden")
}
