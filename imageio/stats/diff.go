package stats

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
)

// GuestDiff describes how one guest differs between two checkpoints.
type GuestDiff struct {
	Guest   string
	Added   bool // only the second checkpoint contains the guest
	Removed bool // only the first checkpoint contains the guest
	Images  []ImageDiff
}

// ImageDiff describes how one image of a guest differs.
type ImageDiff struct {
	Kind         manifest.Kind
	Name         string
	SizeA, SizeB int64 // 0 if the checkpoint does not have the image
	ChangedBytes int64 // in pages that differ or that only one image has, pages of zeros included
}

// Diff compares two checkpoints, of the same cluster or of different ones. It
// returns the guests and images that differ, sorted by name. It reads only the
// trees of images and the maps of disks.
//
// On error: ErrCorrupt if a tree cannot be read.
func Diff(ctx context.Context, r *repository.Repository, a, b *manifest.Manifest) ([]GuestDiff, error) {
	diffs, err := diff(ctx, r, a, b)
	if err != nil {
		return nil, fmt.Errorf("compare %s@%d with %s@%d: %w", a.Cluster, a.Epoch, b.Cluster, b.Epoch, err)
	}
	return diffs, nil
}

func diff(ctx context.Context, r *repository.Repository, a, b *manifest.Manifest) ([]GuestDiff, error) {
	rdA, err := tree.Open(ctx, r.Packs, a.Packs)
	if err != nil {
		return nil, err
	}
	rdB, err := tree.Open(ctx, r.Packs, b.Packs)
	if err != nil {
		return nil, err
	}
	type pair struct{ a, b *manifest.Guest }
	guests := map[string]pair{}
	for i := range a.Guests {
		guests[a.Guests[i].Name] = pair{a: &a.Guests[i]}
	}
	for i := range b.Guests {
		p := guests[b.Guests[i].Name]
		p.b = &b.Guests[i]
		guests[b.Guests[i].Name] = p
	}
	var diffs []GuestDiff
	for name, p := range guests {
		d := GuestDiff{Guest: name, Added: p.a == nil, Removed: p.b == nil}
		if d.Images, err = diffGuest(ctx, rdA, rdB, p.a, p.b); err != nil {
			return nil, fmt.Errorf("guest %s: %w", name, err)
		}
		if len(d.Images) > 0 || d.Added || d.Removed {
			diffs = append(diffs, d)
		}
	}
	slices.SortFunc(diffs, func(x, y GuestDiff) int { return cmp.Compare(x.Guest, y.Guest) })
	return diffs, nil
}

func diffGuest(ctx context.Context, rdA, rdB *tree.Reader, a, b *manifest.Guest) ([]ImageDiff, error) {
	type key struct {
		kind manifest.Kind
		name string
	}
	type pair struct{ a, b *object.Ref }
	images := map[key]pair{}
	if a != nil {
		for _, o := range a.Objects {
			ref := o.Ref()
			images[key{o.Kind, o.Name}] = pair{a: &ref}
		}
	}
	if b != nil {
		for _, o := range b.Objects {
			ref, k := o.Ref(), key{o.Kind, o.Name}
			p := images[k]
			p.b = &ref
			images[k] = p
		}
	}
	var diffs []ImageDiff
	for k, p := range images {
		d := ImageDiff{Kind: k.kind, Name: k.name}
		if p.a != nil {
			d.SizeA = p.a.Size
		}
		if p.b != nil {
			d.SizeB = p.b.Size
		}
		both := p.a != nil && p.b != nil
		var err error
		switch {
		case k.kind == manifest.KindDiskMap: // it is compared together with the disk's data
			continue
		case both && k.kind == manifest.KindDiskData:
			d.ChangedBytes, err = diffDisk(ctx, rdA, rdB, a, b, k.name)
		case !both || p.a.ID != p.b.ID:
			d.ChangedBytes, err = changedBytes(ctx, rdA, rdB, p.a, p.b)
		}
		if err != nil {
			return nil, fmt.Errorf("%s %s: %w", k.kind, k.name, err)
		}
		if !both || d.ChangedBytes > 0 {
			diffs = append(diffs, d)
		}
	}
	slices.SortFunc(diffs, func(x, y ImageDiff) int { return cmp.Or(cmp.Compare(x.Kind, y.Kind), cmp.Compare(x.Name, y.Name)) })
	return diffs, nil
}

// changedBytes counts the bytes in pages that differ between two images. One of
// the images may be nil.
func changedBytes(ctx context.Context, rdA, rdB *tree.Reader, a, b *object.Ref) (n int64, err error) {
	if a == nil {
		return b.Size, nil
	}
	if b == nil {
		return a.Size, nil
	}
	leavesA, err := rdA.Leaves(ctx, *a)
	if err != nil {
		return 0, err
	}
	leavesB, err := rdB.Leaves(ctx, *b)
	if err != nil {
		return 0, err
	}
	common := min(a.Size, b.Size)
	n = max(a.Size, b.Size) - common
	for first := 0; int64(first)*object.LeafBytes < common; first += tree.WindowLeaves {
		end := min(first+tree.WindowLeaves, object.LeafCount(common))
		// Skip leaves that are equal in both images.
		partA, partB := slices.Clone(leavesA[first:end]), slices.Clone(leavesB[first:end])
		for i := range partA {
			if partA[i] == partB[i] {
				partA[i], partB[i] = object.ID{}, object.ID{}
			}
		}
		pagesA, err := rdA.Below(ctx, partA, object.KindLeaf, a.PagesBelow(first, end), nil)
		if err != nil {
			return 0, err
		}
		pagesB, err := rdB.Below(ctx, partB, object.KindLeaf, b.PagesBelow(first, end), nil)
		if err != nil {
			return 0, err
		}
		off := int64(first) * object.LeafBytes
		for i := 0; i < len(pagesA) && off < common; i++ {
			if pagesA[i] != pagesB[i] {
				n += min(object.PageBytes, common-off)
			}
			off += object.PageBytes
		}
	}
	return n, nil
}
