package archive

import (
	"slices"

	"fermata/coordinator/record"
	"fermata/protocol/api"
)

// unchecked returns the packs that the commit of a round must look for: the witnesses of each node, all packs of a node
// that names none, and those for which no node answers.
func unchecked(images []*api.NodeImage, carried record.Carried) []string {
	packs := slices.Clone(carried.Packs)
	for _, image := range images {
		if len(image.GetWitnesses()) > 0 {
			packs = append(packs, image.GetWitnesses()...)
		} else {
			packs = append(packs, image.GetPacks()...)
		}
	}
	slices.Sort(packs)
	return slices.Compact(packs)
}
