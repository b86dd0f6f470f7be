package prune

import (
	"fermata/imageio/compact"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// The only sign that a compaction's pack is needed is the name of the pack that has moved to it. If a purge has taken
// that name, the old pack seems to be missing, and the new one has the last copy of its objects.

// mayBeLastCopy reports whether a pack that nothing names must stay. It must if its header cannot be read.
func (s *sweep) mayBeLastCopy(f packstore.File) bool {
	if !s.lacksPack() {
		return false
	}
	h, err := s.r.Packs.Header(f)
	return err != nil || h.Node == compact.Node
}

// lacksPack reports whether a pack that a checkpoint needs may be missing.
func (s *sweep) lacksPack() bool {
	if s.lacks == nil {
		listed := map[pack.ID]bool{}
		for _, f := range s.files {
			listed[f.ID] = listed[f.ID] || f.State == packstore.Final || f.State == packstore.Condemned ||
				f.State == packstore.Moved && s.view.Needs(f.To) // or else the record has gone since the listing
		}
		s.lacks = new(false)
		for id := range s.view.Live() {
			if listed[id] {
				continue
			}
			if _, err := s.r.Packs.Follow(id); err != nil { // it may be newer than the listing
				*s.lacks = true
				break
			}
		}
	}
	return *s.lacks
}
