package member

import (
	"slices"
	"sync/atomic"

	"fermata/imageio/basefile"
	"fermata/imageio/object"
	"fermata/imageio/overlap"
	"fermata/nodeagent/storage"
)

// GuestReport.memory_on_disk_bytes counts the pages of memory that a round has hashed, and that are
// also in a base image to which the round may refer, or in an overlay or a stored base image of
// one of the cluster's guests on this node. Live memory is stored before disks are read, so the
// pages are compared at the end.

// hashedMemory describes the pages of a guest's memory that a round has hashed.
type hashedMemory struct {
	inFiles atomic.Int64   // pages that are in base images outside the repository
	others  overlap.Sample // all other pages
}

// hasDisks reports whether a guest has disks. Those of an adopted guest are not in its specification.
func (g *guestCut) hasDisks() bool {
	return len(g.Spec.Disks) > 0 || slices.ContainsFunc(g.volumes, func(v *volume) bool { return v.step == stepDisks })
}

// noteHashed returns the function that notes the pages of an object, for PutOptions.Hashed.
func (s *session) noteHashed(g *guestCut, kind string) func(leaf object.ID, pages []object.ID) {
	switch {
	case !slices.ContainsFunc(s.guests, (*guestCut).hasDisks) && len(s.referred) == 0:
		return nil
	case kind == storage.KindDiskMap: // it is on no disk, and a short one equals a page that holds a small number
		return nil
	case kind != storage.KindMemory:
		return func(leaf object.ID, pages []object.ID) {
			if !s.disks.Has(leaf) {
				s.disks.Add(leaf, pages)
			}
		}
	}
	return func(_ object.ID, pages []object.ID) {
		others := make([]object.ID, 0, object.Fanout)
		for _, id := range pages {
			if !slices.ContainsFunc(s.referred, func(b basefile.Known) bool { _, ok := b.Table.Find(id); return ok }) {
				others = append(others, id)
			}
		}
		g.memory.inFiles.Add(int64(len(pages) - len(others)))
		g.memory.others.Add(object.ID{}, others)
	}
}

// noteBase returns the function that notes the pages of a stored base image, unless an earlier round
// has done so.
func (s *session) noteBase(ref object.Ref) func(pages []object.ID) {
	if _, noted := s.storedBases[ref]; noted {
		return func([]object.ID) {}
	}
	return func(pages []object.ID) { s.disks.Add(ref.ID, pages) }
}

// countMemoryOnDisk completes the reports when all volumes are stored.
func (s resumedSession) countMemoryOnDisk() {
	present := map[object.ID]bool{}
	for _, g := range s.guests {
		for _, v := range g.volumes {
			for _, o := range v.stored {
				if o.kind == storage.KindMemory {
					continue
				}
				for leaf := range o.image.Leaves {
					present[leaf] = true
				}
			}
		}
	}
	for ref := range s.storedBases {
		present[ref.ID] = true
	}
	onDisk := s.disks.Keep(present)
	for _, g := range s.guests {
		g.report.MemoryOnDiskBytes = uint64(g.memory.inFiles.Load()+g.memory.others.In(onDisk)) * object.PageBytes
	}
}
