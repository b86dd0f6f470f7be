package deploy

import (
	"sync"

	"fermata/imageio/manifest"
	"fermata/imageio/tree"
)

// fewPacks is the number of packs up to which each node is told all of a checkpoint. It can then read any copy of a
// page even if the checkpoint is deleted while its guests are still loading.
const fewPacks = 1024

// SharePacks tells each part those packs of a checkpoint that hold its Images.
func SharePacks(parts []Part, m *manifest.Manifest) {
	list := sync.OnceValue(func() tree.PackList { return tree.ListOf(m.Packs) })
	for i := range parts {
		p := &parts[i]
		if p.Packs, p.MorePacksIn = m.Packs, ""; len(m.Packs) <= fewPacks || !p.Node.FindsPacks {
			continue
		}
		var guides []string
		for _, image := range p.Images {
			for _, o := range image.GetObjects() {
				guides = append(guides, o.GetGuide())
			}
		}
		p.Packs, p.MorePacksIn = list().Holding(guides), m.Round().String()
	}
}
