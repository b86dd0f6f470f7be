package overlap

import (
	"math/rand/v2"
	"testing"

	"fermata/imageio/object"
)

func pages(n int) []object.ID {
	ids, random := make([]object.ID, n), rand.NewChaCha8([32]byte{})
	for i := range ids {
		_, _ = random.Read(ids[i][:8])
	}
	return ids
}

func TestSample_CountsPagesOfPresentGroups(t *testing.T) {
	ids := pages(30)
	var disks, memory Sample
	disks.Add(object.ID{1}, append([]object.ID{{}}, ids[:10]...))
	disks.Add(object.ID{2}, ids[10:20])
	memory.Add(object.ID{}, ids[5:])
	memory.Add(object.ID{}, []object.ID{ids[5], {}})
	if got := memory.In(disks.Keep(map[object.ID]bool{{1}: true})); got != 6 || disks.Has(object.ID{2}) {
		t.Errorf("%d pages, want 6, and the second group forgotten", got)
	}
}

func TestSample_EstimatesInBoundedMemory(t *testing.T) {
	ids := pages(4 * maxKeys)
	var disks, memory Sample
	disks.Add(object.ID{1}, ids[:3*maxKeys])
	memory.Add(object.ID{}, ids[5*maxKeys/2:])
	got, want := memory.In(disks.Keep(map[object.ID]bool{{1}: true})), int64(maxKeys/2)
	if got < want*98/100 || got > want*102/100 || max(disks.keys, memory.keys) > maxKeys {
		t.Errorf("%d pages from %d and %d keys, want about %d from at most %d", got, disks.keys, memory.keys, want, maxKeys)
	}
}
