package tree

import (
	"testing"

	"fermata/imageio/pack"
)

// However scattered an image is, its guide stays small, and names every pack that holds a leaf.
func TestGuide_StaysSmallAndComplete(t *testing.T) {
	const leaves = 1 << 17 // 256 GiB
	packs := []pack.ID{{1}, {2}, {3}}
	holder := func(i int) pack.ID { return packs[i*i%7%len(packs)] }
	var g Guide
	for i := range leaves {
		g.AddLeaf(i, holder(i), false)
	}
	text := g.Encode()
	if len(text) > guideBytes+len(packs)*guideBytesPerPack {
		t.Errorf("the guide has %d bytes", len(text))
	}
	decoded, err := DecodeGuide(text)
	if err != nil {
		t.Fatal(err)
	}
	for i := range leaves {
		if id := holder(i); !packsOfLeaf(i)(decoded, decoded.places[prefix(id[:])]) {
			t.Fatalf("the guide lacks pack %s for leaf %d", id, i)
		}
	}
}

func FuzzDecodeGuide(f *testing.F) {
	g := Guide{DataBytes: 4096}
	g.AddTop(pack.ID{1})
	g.AddLeaf(5, pack.ID{2}, true)
	f.Add(g.Encode())
	f.Add("AQ")
	f.Fuzz(func(t *testing.T, text string) {
		g, err := DecodeGuide(text)
		if err != nil {
			return
		}
		if g.DataBytes < 0 {
			t.Errorf("%d bytes of data", g.DataBytes)
		}
		for _, p := range g.places {
			packsOfLeaf(5)(g, p)
		}
	})
}
