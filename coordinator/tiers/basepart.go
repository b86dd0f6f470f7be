package tiers

import (
	"fermata/coordinator/record"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
	"fermata/protocol/api"
)

// baseParts returns for each part what a stable checkpoint has of its guests, so that its holder need not read the
// whole manifest. Without a manifest, they are nil.
func (f *Found) baseParts(base *manifest.Manifest) []*api.NodeImage {
	all := make([]*api.NodeImage, len(f.parts))
	if base == nil {
		return all
	}
	list, byName := tree.ListOf(base.Packs), map[string]manifest.Guest{}
	for _, g := range base.Guests {
		byName[g.Name] = g
	}
	for i, p := range f.parts {
		all[i] = &api.NodeImage{}
		var guides []string
		for _, guest := range p.image.GetGuests() {
			if g, has := byName[guest.GetGuest()]; has {
				all[i].Guests, guides = append(all[i].Guests, record.Image(g)), append(guides, repository.GuidesOf(g)...)
			}
		}
		all[i].Packs = list.Holding(guides)
	}
	return all
}
