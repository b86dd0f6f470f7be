package pages

import (
	"sync/atomic"

	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/nodeagent/storage"
)

// Object identifies an object in the image of a guest.
type Object struct{ Kind, Name string }

// key identifies a base. Each way has its own, because each counts writes from its own last checkpoint.
type key struct {
	way Way
	Object
}

func memoryKey(block string) key { return key{Live, Object{storage.KindMemory, block}} }

// tracked reports whether the guest's Tracker counts the object's writes.
func (k key) tracked() bool { return k.way == Live && k.Kind == storage.KindMemory }

// Origin is an image in the repository that memory or a disk was equal to when its writes began to be tracked.
type Origin struct {
	Ref    repository.Ref
	Guide  string
	Packs  []string
	Leaves []object.ID // see repository.Reader.Leaves; nil if they have not been read
}

// base is the content of an object before its tracked writes. It is immutable, except for found.
type base struct {
	origin Origin
	image  *repository.Image // whole; nil unless this agent has stored it
	epoch  uint64            // of the round that has committed it; 0 if it was restored

	found atomic.Pointer[repository.Partial] // stands in for image once the search has read its tree
}

func committedBase(image *repository.Image, epoch uint64) *base {
	return &base{origin: Origin{Ref: image.Ref}, image: image, epoch: epoch}
}

// restoredBase keeps what was known about the same content. before may be nil.
func restoredBase(o Origin, before *base) *base {
	b := &base{origin: o}
	if before != nil && before.origin.Ref == o.Ref {
		b.image = before.image
		b.found.Store(before.found.Load())
	}
	return b
}

// withLeaves returns the origin, with its leaves if they are at hand.
func (b *base) withLeaves() Origin {
	o := b.origin
	if o.Leaves == nil && b.image != nil {
		o.Leaves = b.image.LeafIDs()
	}
	return o
}
