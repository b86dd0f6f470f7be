package tree

import (
	"slices"

	"fermata/imageio/pack"
)

// PackList finds among the packs of a checkpoint those that guides name. It is immutable.
type PackList struct {
	all      []string
	byPrefix map[prefix][]string
}

// ListOf returns the PackList of some packs.
func ListOf(packs []string) PackList {
	l := PackList{all: packs, byPrefix: make(map[prefix][]string, len(packs))}
	for _, name := range packs {
		id, _ := pack.ParseID(name) // whoever opens the packs says so
		l.byPrefix[prefix(id[:])] = append(l.byPrefix[prefix(id[:])], name)
	}
	return l
}

// Holding returns the packs that hold some images, by the texts of their guides. It returns all packs if one of those
// is missing, or is made for other packs, as in a copy that an earlier release has made.
func (l PackList) Holding(guides []string) []string {
	if some, complete := l.named(guides, allPacks); complete {
		return some
	}
	return l.all
}

// Referring returns the packs through which some images refer to base images.
func (l PackList) Referring(guides []string) []string {
	some, _ := l.named(guides, referencePacks)
	return some
}

func (l PackList) named(guides []string, selected selector) (some []string, complete bool) {
	complete = true
	for _, text := range guides {
		g, err := DecodeGuide(text)
		if err != nil {
			complete = false
			continue
		}
		for key, p := range g.places {
			if complete = complete && l.byPrefix[key] != nil; selected(g, p) {
				some = append(some, l.byPrefix[key]...)
			}
		}
	}
	slices.Sort(some)
	return slices.Compact(some), complete
}
