package packstore

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"math/rand/v2"
	"testing"

	"fermata/imageio/damage"
	"fermata/imageio/durable"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
)

// renamingFS calls rename once, before the next Open.
type renamingFS struct {
	vfs.FS
	rename func()
}

func (f *renamingFS) Open(name string) (vfs.File, error) {
	if rename := f.rename; rename != nil {
		f.rename = nil
		rename()
	}
	return f.FS.Open(name)
}

// TestStore_FindsAPackThatIsRenamedMeanwhile has a sweep condemn a pack after a reader
// has found the pack, but before the reader opens it. If the reader did not look
// again, an intact checkpoint would count as damaged.
func TestStore_FindsAPackThatIsRenamedMeanwhile(t *testing.T) {
	ctx := context.Background()
	fsys := &renamingFS{FS: crashfs.New(1)}
	files := &durable.Dir{FS: fsys, Path: "/repo", Names: durable.NewNames(rand.NewChaCha8([32]byte{1}))}
	s := New(files, "r", 1, nil)
	if err := errors.Join(fsys.Mkdir("/repo"), s.Prepare(ctx, nil)); err != nil {
		t.Fatal(err)
	}
	w, err := s.Create(manifest.Round{Cluster: "web", Epoch: 1}, "n1", 0)
	if err != nil {
		t.Fatal(err)
	}
	encoder, err := pack.NewEncoder(pack.Raw, 1)
	if err != nil {
		t.Fatal(err)
	}
	page := bytes.Repeat([]byte{7}, object.PageBytes)
	run, err := encoder.Encode(nil, page)
	if err == nil {
		err = w.Append(run, []pack.Object{{ID: object.Sum(page), Kind: object.KindPage, Length: object.PageBytes}})
	}
	if err == nil {
		_, err = w.Finalise()
	}
	if err != nil {
		t.Fatal(err)
	}
	withdrawal, err := s.Withdraw()
	if err != nil {
		t.Fatal(err)
	}
	for name, read := range map[string]func() error{
		"open": func() error { _, err := s.Open(w.ID()); return err },
		"open with trailer": func() error {
			_, _, err := s.OpenWithTrailer(w.ID())
			return err
		},
		"trailers": func() error {
			return s.Trailers(ctx, []pack.ID{w.ID()}, func(_ int, _ pack.ID, _ *pack.Trailer, err error) error { return err })
		},
	} {
		fsys.rename = func() {
			if ok, err := withdrawal.CondemnFinal(w.ID()); !ok || err != nil {
				t.Fatalf("%s: condemned %v, %v", name, ok, err)
			}
		}
		if err := read(); err != nil {
			t.Errorf("%s of a pack that was renamed: %v", name, err)
		}
		if ok, err := withdrawal.GiveBack(w.ID()); !ok || err != nil {
			t.Fatalf("%s: given back %v, %v", name, ok, err)
		}
	}
	if _, err := s.Open(pack.ID{1}); !errors.Is(err, damage.ErrCorrupt) || !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("open a pack that does not exist: %v, want damage and ErrNotExist", err)
	}
}
