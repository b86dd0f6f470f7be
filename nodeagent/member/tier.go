package member

import (
	"fermata/imageio/repository"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/tier"
)

// chainTier implements pages.Tier.
type chainTier struct{ *tier.Source }

func (t chainTier) Stable(epoch uint64) (_ pages.Images, known bool) {
	stable, known := t.Source.Stable(epoch)
	images := pages.Images{}
	for at, image := range stable.Images {
		images[pages.GuestObject(at)] = image
	}
	return images, known
}

func (t chainTier) SetStable(epoch uint64, images pages.Images) {
	stable := tier.Stable{Epoch: epoch, Images: map[tier.Object]*repository.Image{}}
	for at, image := range images {
		stable.Images[tier.Object(at)] = image
	}
	t.Source.SetStable(stable)
}
