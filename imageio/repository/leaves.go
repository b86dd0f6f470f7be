package repository

import (
	"fmt"

	"fermata/imageio/object"
	"fermata/imageio/sentinel"
)

// ErrWrongLeaves says that a list of leaves in memory is not that of its image. It says nothing about stored data.
var ErrWrongLeaves = sentinel.New("internal", "its leaves do not hash to its reference")

// CheckLeaves returns ErrWrongLeaves unless leaves are those of an image, with zero IDs for leaves of zeros. A list
// that was kept in memory must pass this before a guest is restored from it. It hashes 16 KiB for each GiB of data.
func CheckLeaves(ref Ref, leaves []object.ID) error {
	if len(leaves) != object.LeafCount(ref.Size) {
		return fmt.Errorf("image %s with %d leaves: %w", ref, len(leaves), ErrWrongLeaves)
	}
	return wantRef(ref, refOf(ref.Size, func(b int) []object.ID {
		return leaves[b*object.Fanout : min((b+1)*object.Fanout, len(leaves))]
	}))
}

// checkLeaves is CheckLeaves for the leaves that img holds.
func (img *Image) checkLeaves() error { return wantRef(img.Ref, img.sum()) }

func wantRef(want, got Ref) error {
	if got != want {
		return fmt.Errorf("image %s: %w", want, ErrWrongLeaves)
	}
	return nil
}

// sum returns the reference to which the leaves of img hash.
func (img *Image) sum() Ref {
	var ids []object.ID
	return refOf(img.Ref.Size, func(b int) []object.ID {
		ids = ids[:0]
		for _, l := range img.branches[b] {
			ids = append(ids, l.id)
		}
		return ids
	})
}

// refOf hashes the top of a tree. leaves returns those of a branch; none stand for a branch of zeros.
func refOf(size int64, leaves func(branch int) []object.ID) Ref {
	root := object.Root{Size: size, Branches: make([]object.ID, object.BranchCount(size))}
	var node []byte
	for b := range root.Branches {
		if ids := leaves(b); !allZero(ids) {
			node = object.AppendNode(node[:0], object.KindBranch, ids)
			root.Branches[b] = object.Sum(node)
		}
	}
	return Ref{ID: object.Sum(object.AppendRoot(node[:0], root)), Size: size}
}
