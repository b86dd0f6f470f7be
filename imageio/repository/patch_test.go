package repository_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/prune"
	. "fermata/imageio/repository"
)

// patch stores and commits the next generation with PutOptions.Patch.
func (g *guestMemory) patch(t *testing.T, r *Repository, epoch uint64, audit bool) (ImageStats, error) {
	t.Helper()
	size := int64(len(g.b))
	src := tracked{known: known{bytes.NewReader(g.b), size, extent.Of(extent.Extent{Len: size})}, changed: g.written}
	m, images, err := round(t.Context(), r, epoch, func(w *Writer) (*Image, error) {
		return w.PutImage(t.Context(), src, PutOptions{Base: g.base, Patch: true, Audit: audit})
	})
	if err != nil {
		return ImageStats{}, err
	}
	if got, want := images[0].Ref, refByHand(g.b); got != want {
		t.Fatalf("generation %d is %s, want %s", epoch, got, want)
	}
	g.stored(images[0])
	return images[0].Stats, r.Commit(t.Context(), m)
}

// TestPatch_ReadsChangedPagesOnly also deletes each base, so a generation must name the packs of the
// pages that it has not read.
func TestPatch_ReadsChangedPagesOnly(t *testing.T) {
	r := mustCreate(t, bigPacks(newCrashFS(t, 1)))
	g := firstGeneration(t, r)
	rng := rand.New(rand.NewPCG(1, 1))
	for epoch := uint64(2); epoch < 6; epoch++ {
		g.writeSome(rng, 20)
		g.write(rng, len(g.b)-1-int(epoch%2)*object.PageBytes, 1, 1) // in or next to the incomplete page
		want := g.written.RoundOut(object.PageBytes).Within(extent.Extent{Len: int64(len(g.b))}).Bytes()
		if stats, err := g.patch(t, r, epoch, false); err != nil || stats.ChangedBytes != want {
			t.Fatalf("generation %d has read %d bytes: %v, want %d", epoch, stats.ChangedBytes, err, want)
		}
		if _, err := prune.Delete(t.Context(), r, "web", epoch-1); err != nil {
			t.Fatal(err)
		}
		wantRestore(t, r, epoch, map[string][]byte{"a": g.b})
	}
}

func TestPatch_ReadsWhatTheRepositoryHasLost(t *testing.T) {
	r := mustCreate(t, bigPacks(newCrashFS(t, 1)))
	g := &guestMemory{b: image(1, object.LeafBytes)}
	g.generation(t, r, 1)
	if _, err := prune.Delete(t.Context(), r, "web", 1); err != nil {
		t.Fatal(err)
	}
	g.write(rand.New(rand.NewPCG(1, 1)), 0, 100, 1)
	if _, err := g.patch(t, r, 2, false); err != nil {
		t.Fatal(err)
	}
	wantRestore(t, r, 2, map[string][]byte{"a": g.b})
}

func TestPatch_AuditFindsAMissedPageNextToAChangedOne(t *testing.T) {
	r := mustCreate(t, bigPacks(newCrashFS(t, 1)))
	g := firstGeneration(t, r)
	rng := rand.New(rand.NewPCG(1, 1))
	g.write(rng, 0, 100, 1)
	if _, err := g.patch(t, r, 2, true); err != nil {
		t.Fatal(err)
	}
	g.write(rng, 0, 100, 1)
	g.b[object.PageBytes]++
	if _, err := g.patch(t, r, 3, true); !errors.Is(err, ErrDiverged) {
		t.Errorf("audit: %v, want ErrDiverged", err)
	}
}

// stamps is an endless source in which each page begins with the number of its leaf. The first page
// of each leaf also holds the value of the source.
type stamps byte

func (s stamps) ReadAt(p []byte, off int64) (int, error) {
	clear(p)
	for i := int64(0); i < int64(len(p)); i += object.PageBytes {
		leaf := (off + i) / object.LeafBytes
		p[i], p[i+1] = byte(leaf), byte(leaf>>8)
		if (off+i)%object.LeafBytes == 0 {
			p[i+2] = byte(s)
		}
	}
	return len(p), nil
}

// TestPatch_ManyLeaves patches more leaves than are read from the repository at a time.
func TestPatch_ManyLeaves(t *testing.T) {
	const size = 300 * object.LeafBytes
	r := mustCreate(t, bigPacks(newCrashFS(t, 1)))
	var data, changed extent.Set
	for off := int64(0); off < size; off += object.LeafBytes {
		data.Add(extent.Extent{Off: off, Len: 2 * object.PageBytes})
		changed.Add(extent.Extent{Off: off, Len: object.PageBytes})
	}
	put := func(epoch uint64, content stamps, base *Image) *Image {
		_, images, err := round(t.Context(), r, epoch, func(w *Writer) (*Image, error) {
			return w.PutImage(t.Context(), tracked{known: known{content, size, data}, changed: changed}, PutOptions{Base: base, Patch: true})
		})
		if err != nil {
			t.Fatal(err)
		}
		return images[0]
	}
	got, want := put(2, 2, put(1, 1, nil)), put(3, 2, nil)
	if got.Ref != want.Ref || got.Stats.NonZeroBytes != want.Stats.NonZeroBytes || got.Stats.ChangedBytes != changed.Bytes() {
		t.Errorf("patched: %s, %+v; read whole: %s, %+v; want the same image from half the reads", got.Ref, got.Stats, want.Ref, want.Stats)
	}
}

// Background rests after each piece of work, so an audit must not hand it the empty leaves of a disk.
func TestAudit_SkipsEmptyLeaves(t *testing.T) {
	r := mustCreate(t, bigPacks(newCrashFS(t, 1)))
	src := tracked{known: known{stamps(1), 1 << 30, extent.Of(extent.Extent{Len: object.PageBytes})}}
	var pieces atomic.Int64
	opt := PutOptions{Audit: true, Background: func(work func() error) error {
		pieces.Add(1)
		return work()
	}}
	for epoch := range uint64(2) {
		_, images, err := round(t.Context(), r, epoch+1, func(w *Writer) (*Image, error) { return w.PutImage(t.Context(), src, opt) })
		if n := pieces.Swap(0); err != nil || n != 1 {
			t.Fatalf("generation %d: %v after %d pieces of work, want 1", epoch+1, err, n)
		}
		opt.Base = images[0]
	}
}

// releasing is a source that cannot read what was released.
type releasing struct {
	tracked
	mu    sync.Mutex
	calls []extent.Set
	gone  extent.Set
}

func (s *releasing) ReadAt(p []byte, off int64) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gone.Overlaps(extent.Extent{Off: off, Len: int64(len(p))}) {
		return 0, errors.New("released")
	}
	return s.tracked.ReadAt(p, off)
}

func (s *releasing) Release(parts extent.Set) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls, s.gone = append(s.calls, parts), s.gone.Union(parts)
	return nil
}

func TestPut_ReleasesLeavesEarly(t *testing.T) {
	const leaf = object.LeafBytes
	r := mustCreate(t, bigPacks(newCrashFS(t, 1)))
	data, changed := extent.Of(extent.Extent{Len: 3 * leaf}), extent.Of(extent.Extent{Off: leaf, Len: leaf})
	var base *Image
	for i, c := range []struct {
		audit bool
		first int64 // bytes of the first release
	}{{false, leaf}, {false, 2 * leaf}, {true, leaf}} {
		src := &releasing{tracked: tracked{known: known{stamps(1), 5 * leaf, data}, changed: changed}}
		_, images, err := round(t.Context(), r, uint64(i+1), func(w *Writer) (*Image, error) {
			return w.PutImage(t.Context(), src, PutOptions{Base: base, Patch: true, Audit: c.audit})
		})
		if err != nil || !src.gone.Equal(data) || src.calls[0].Bytes() != c.first {
			t.Fatalf("generation %d: %v; released %v, want %d bytes first and then the rest of %v", i+1, err, src.calls, c.first, data)
		}
		base = images[0]
	}
}
