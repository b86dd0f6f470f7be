package repository

import (
	"testing"

	"pgregory.net/rapid"

	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
)

func TestPendingSet_IsAMap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		set, model, empty := &pendingSet{}, map[object.ID]*pendingRun{}, index.New()
		// The objects are in one shard, and want the few slots around the end of its table.
		ids := rapid.Custom(func(t *rapid.T) object.ID {
			return object.ID{0, byte(rapid.IntRange(-3, 2).Draw(t, "slot")), 31: rapid.ByteRange(0, 5).Draw(t, "end")}
		})
		for _, id := range rapid.SliceOfN(ids, 100, 200).Draw(t, "ids") {
			run := &pendingRun{}
			store, at, _ := set.take(id, run, empty.Lookup)
			switch was := model[id]; {
			case was == nil && store && at == run:
				model[id] = run
			case was != nil && !store && at == was:
				set.remove([]pack.Object{{ID: id}})
				delete(model, id)
			default:
				t.Fatalf("object %s: store is %t in run %p, but it was in run %p", id, store, at, was)
			}
		}
	})
}
