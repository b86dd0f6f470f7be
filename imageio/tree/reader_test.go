package tree

import (
	"encoding/binary"
	"sync"
	"testing"

	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
)

// TestAdd_RunsComeBeforeObjects reads while a large pack is being added, as a guided Reader may.
func TestAdd_RunsComeBeforeObjects(t *testing.T) {
	objects := make([]pack.Object, 200_000)
	for i := range objects {
		objects[i].ID = object.Sum(binary.AppendUvarint(nil, uint64(i)))
	}
	rd := &Reader{Index: index.NewLowest(), runs: map[pack.ID][]pack.Run{}}
	var adding sync.WaitGroup
	defer adding.Wait()
	adding.Go(func() { rd.add(pack.ID{1}, nil, make([]pack.Run, 1), objects) })
	for {
		if loc, found := rd.Index.Lookup(objects[0].ID); found {
			if len(rd.runsOf(loc.Pack)) != 1 {
				t.Error("the index has an object whose run is not known")
			}
			return
		}
	}
}
