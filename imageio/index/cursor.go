package index

import "fermata/imageio/object"

// Cursor looks up objects that mostly follow each other in a pack, as the pages of an image do. It tries the successor
// of the last object first, which saves the cache misses of the hash table.
//
// Concurrency: one goroutine at a time. No pack may be removed from the index meanwhile.
type Cursor struct {
	Index *Index

	segment *segment // of the last object that was found
	at      uint32   // its position in segment
}

// Lookup has the result of Index.Lookup.
func (c *Cursor) Lookup(id object.ID) (Location, bool) {
	s, at := c.segment, c.at+1
	if s == nil || int(at) >= len(s.ids) || s.ids[at] != id || s.shadowed.Load() {
		if s, at = c.Index.find(id); s == nil {
			return Location{}, false
		}
	}
	c.segment, c.at = s, at
	return s.location(at), true
}
