package repository_test

import (
	"bytes"
	"errors"
	"path/filepath"
	"testing"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/imageio/vfs"
)

// straddling is an image whose first leaf is in the repository, and whose second is only in the tier.
type straddling struct {
	*testing.T
	stable, tier *repository.Repository
	content      []byte
	image        *repository.Image
	all, second  extent.Set
}

func newStraddling(t *testing.T) *straddling {
	s := &straddling{T: t, content: make([]byte, 2*object.LeafBytes)}
	s.stable = mustCreate(t, repository.Config{Dir: filepath.Join(t.TempDir(), "r"), TierDir: t.TempDir()})
	s.tier = s.stable.OnTier(vfs.OS{})
	s.all = extent.Of(extent.Extent{Len: 2 * object.LeafBytes})
	s.second = extent.Of(extent.Extent{Off: object.LeafBytes, Len: object.LeafBytes})
	copy(s.content, noise(1, 100))
	first, err := s.put(s.stable, s.all, s.all, repository.PutOptions{})
	s.check(err)
	fitted, err := s.tier.Fit(first, nil)
	s.check(err)
	copy(s.content[object.LeafBytes:], noise(2, 100))
	s.image, err = s.put(s.tier, s.second, s.second, repository.PutOptions{Partial: fitted})
	s.check(err)
	return s
}

func (s *straddling) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *straddling) put(
	r *repository.Repository, data, changed extent.Set, opt repository.PutOptions,
) (*repository.Image, error) {
	src := tracked{known: known{bytes.NewReader(s.content), int64(len(s.content)), data}, changed: changed}
	_, images, err := round(s.Context(), r, 1, func(w *repository.Writer) (*repository.Image, error) {
		return w.PutImage(s.Context(), src, opt)
	})
	if err != nil {
		return nil, err
	}
	return images[0], nil
}

func TestPartial_IsCompletedFromTheSourceOrRefused(t *testing.T) {
	s := newStraddling(t)
	fitted, err := s.stable.Fit(s.image, nil)
	s.check(err)
	opt := repository.PutOptions{Partial: fitted}
	if _, err := s.put(s.stable, extent.Set{}, extent.Set{}, opt); !errors.Is(err, repository.ErrDiverged) {
		t.Errorf("a source without the lacking leaf: %v", err)
	}
	img, err := s.put(s.stable, s.all, extent.Set{}, opt)
	s.check(err)
	if img.Ref != refByHand(s.content) || img.Stats.ChangedBytes != object.LeafBytes {
		t.Errorf("image %s with %+v, want %s from one leaf", img.Ref, img.Stats, refByHand(s.content))
	}
}

func TestRebase_NamesWhatItReturns(t *testing.T) {
	s := newStraddling(t)
	base, _ := s.stable.Rebase(s.image, nil)
	clear(s.content[object.LeafBytes:])
	if want := refByHand(s.content); base.Ref != want {
		t.Errorf("an image without its second leaf is called %s, want %s", base.Ref, want)
	}
}

func TestLeaves_MustHashToTheirReference(t *testing.T) {
	s := newStraddling(t)
	s.check(repository.CheckLeaves(s.image.Ref, s.image.LeafIDs()))
	impostor, _ := s.stable.Rebase(s.image, nil)
	impostor.Ref = s.image.Ref
	_, put := s.put(s.stable, extent.Set{}, extent.Set{}, repository.PutOptions{Base: impostor})
	_, fit := s.tier.Fit(impostor, nil)
	for what, err := range map[string]error{
		"put": put, "fit": fit,
		"list":       repository.CheckLeaves(impostor.Ref, impostor.LeafIDs()),
		"short list": repository.CheckLeaves(s.image.Ref, s.image.LeafIDs()[:1]),
	} {
		if !errors.Is(err, repository.ErrWrongLeaves) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func TestPutStored_BuildsOnAPartial(t *testing.T) {
	s := newStraddling(t)
	fitted, err := s.stable.Fit(s.image, nil)
	s.check(err)
	s.content[0]++
	clear(s.content[object.LeafBytes:]) // the leaf that it lacks
	m, images, err := round(t.Context(), s.stable, 2, func(w *repository.Writer) (*repository.Image, error) {
		src := known{bytes.NewReader(s.content), int64(len(s.content)), s.all}
		return w.PutImage(t.Context(), src, repository.PutOptions{})
	})
	s.check(err)
	rd, err := s.stable.NewReader(t.Context(), m.Packs)
	s.check(err)
	_, copies, err := round(t.Context(), s.stable, 3, func(w *repository.Writer) (*repository.Image, error) {
		return w.PutStored(t.Context(), rd, images[0].Ref, repository.PutOptions{Partial: fitted})
	})
	if s.check(err); copies[0].Ref != refByHand(s.content) {
		t.Errorf("image %s, want %s", copies[0].Ref, refByHand(s.content))
	}
}
