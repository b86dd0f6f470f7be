package deploy

import (
	"crypto/rand"
	"slices"
	"testing"

	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/tree"
	"fermata/protocol/api"
)

func TestSharePacks_TellsANodeOfALargeCheckpointOnlyItsOwn(t *testing.T) {
	m := &manifest.Manifest{Cluster: "c", Epoch: 7}
	var guide tree.Guide
	for i := range fewPacks + 1 {
		id, err := pack.NewID(rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		id[0], id[1] = byte(i), byte(i>>8)
		if m.Packs = append(m.Packs, id.String()); i == 0 {
			guide.AddTop(id)
		}
	}
	with := func(guide string) Part {
		return Part{Node: Node{FindsPacks: true}, Images: []*api.GuestImage{{Objects: []*api.ImageObject{{Guide: guide}}}}}
	}
	parts := []Part{with(guide.Encode()), with(""), with(guide.Encode())}
	parts[2].Node.FindsPacks = false
	SharePacks(parts, m)
	if len(parts[2].Packs) != len(m.Packs) {
		t.Errorf("an old agent gets %d packs", len(parts[2].Packs))
	}
	guided, unguided := requestFor(Incarnation{}, parts[0], nil), parts[1]
	if !slices.Equal(guided.Packs, m.Packs[:1]) || guided.MorePacksIn != "c@7" || len(unguided.Packs) != len(m.Packs) {
		t.Errorf("%d packs and more in %q; without a guide %d", len(guided.Packs), guided.MorePacksIn, len(unguided.Packs))
	}
}
