package archive

import (
	"io/fs"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"

	"fermata/imageio/manifest"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/vfs"
	"fermata/imageio/vfs/crashfs"
	"fermata/protocol/fault"
)

// TestShow_TellsADeleteFromDamage: the packs of a checkpoint vanish after its manifest has been read.
func TestShow_TellsADeleteFromDamage(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, fsys := t.Context(), crashfs.New(1)
	r, err := repository.Create(ctx, repository.Config{FS: fsys, Dir: "/repo", Patience: -1})
	check(err)
	w, err := r.NewWriter(repository.WriterConfig{Cluster: "web", Epoch: 1, Node: "n1"})
	check(err)
	const size = 1 << 20
	ref, err := w.PutBytes(ctx, []byte(strings.Repeat("x", size)))
	check(err)
	written, err := w.Finish(ctx)
	check(err)
	memory := manifest.Object{Kind: manifest.KindMemory, Name: "ram0", ID: ref.ID, SizeBytes: size}
	check(r.Commit(ctx, &manifest.Manifest{
		Cluster: "web", Epoch: 1, CreatedUnixNS: 1, Packs: written.Packs,
		Guests: []manifest.Guest{{Name: "a", Node: "n1", Objects: []manifest.Object{memory}}},
	}))
	show := func(meanwhile func()) (damage string, err error) {
		meanwhile = sync.OnceFunc(meanwhile)
		losing := vfs.Around(fsys, func(name string, call func() error) error {
			if !strings.HasSuffix(name, ".pack") {
				return call()
			}
			meanwhile()
			return &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
		})
		repo, err := repository.Open(ctx, repository.Config{FS: losing, Dir: "/repo", Patience: -1})
		check(err)
		c, err := (&Archive{repo: repo, log: hclog.NewNullLogger()}).Show(ctx, "web", 1)
		return c.GetDamage(), err
	}

	if damage, err := show(func() {}); err != nil || !strings.Contains(damage, ".pack") {
		t.Errorf("a checkpoint that has lost a pack has the damage %q (%v), want the pack's name", damage, err)
	}
	damage, err := show(func() {
		if _, err := prune.Bury(ctx, r, "web", 1); err != nil {
			t.Error(err)
		}
	})
	if fault.ClassOf(err) != fault.NotFound {
		t.Errorf("a deleted checkpoint has the damage %q (%v), want an error of class %s", damage, err, fault.NotFound)
	}
}
