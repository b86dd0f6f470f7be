package repository_test

import (
	"bytes"
	"errors"
	"testing"

	"fermata/imageio/object"
	"fermata/imageio/prune"
	. "fermata/imageio/repository"
	"fermata/imageio/vfs"
)

func TestInclude_FollowsTheRepository(t *testing.T) {
	fsys, all := newCrashFS(t, 1), noise(1, 16*object.PageBytes)
	cfg := smallConfig(fsys)
	cfg.Compression = "none"
	operator, node := mustCreate(t, cfg), mustOpen(t, cfg, 2)
	want := map[string][]byte{"a": all[object.PageBytes:]}
	mustCheckpoint(t, operator, 1, map[string][]byte{"a": all})
	m := mustCheckpoint(t, operator, 2, want)
	var before Included
	// round takes the next checkpoint, and returns how often Include has read a file.
	round := func(wantErr error) (reads int) {
		t.Helper()
		m.Epoch++
		w, err := node.NewCopier(t.Context(), m.Round())
		if err != nil {
			t.Fatal(err)
		}
		counted := countReads(fsys)
		if before, err = w.Include(t.Context(), m.Guests[0].Objects[0].Ref(), before, nil); !errors.Is(err, wantErr) {
			t.Fatalf("%v, want %v", err, wantErr)
		}
		if reads = *counted; err != nil {
			_, err = w.PutBytes(t.Context(), want["a"])
		}
		res, finishErr := w.Finish(t.Context())
		m.Packs = res.Packs
		if err := errors.Join(err, finishErr, node.Commit(t.Context(), m)); err != nil {
			t.Fatal(err)
		}
		wantRestore(t, operator, m.Epoch, want)
		return reads
	}
	round(nil)
	if reads := round(nil); reads != 0 {
		t.Errorf("the second round has read %d times", reads)
	}
	compactAll(t, operator)
	round(nil)
	for _, epoch := range []uint64{m.Epoch - 1, m.Epoch} {
		if _, err := prune.Delete(t.Context(), operator, "web", epoch); err != nil {
			t.Fatal(err)
		}
	}
	round(ErrBaseGone)
	for _, id := range packIDs(t, m) { // damage the tree without a mark
		data, err := vfs.ReadFile(fsys, packPath(node, id), 1<<20)
		if at := bytes.Index(data, []byte("fmn\x01")); at >= 0 {
			err = fsys.FlipByte(packPath(node, id), int64(at), 1)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	round(ErrBaseGone)
	round(nil)
}
