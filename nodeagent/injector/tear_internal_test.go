package injector

import (
	"maps"
	"slices"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/injection"
)

// shapeOf says what a fault lets survive of 64 writes.
func shapeOf(f *api.Fault) string {
	switch t := (&strike{Fault: f, Name: "g"}).tear(); {
	case t.Survives != nil && t.Whole == nil:
		return "sectors"
	case t.Whole == nil:
		return "nothing"
	default:
		survives := t.Whole(64)
		switch lost := slices.Index(survives, false); {
		case lost < 0:
			return "all"
		case lost == 0 && !slices.Contains(survives, true):
			return "nothing"
		case slices.Contains(survives[lost:], true):
			return "writes"
		}
		return "prefix"
	}
}

func TestTear_HasTheShapeThatItNames(t *testing.T) {
	for tear, want := range map[string][]string{
		"":                    {"nothing"},
		injection.TearPrefix:  {"nothing", "prefix"},
		injection.TearWrites:  {"writes"},
		injection.TearSectors: {"sectors"},
		injection.TearAny:     {"nothing", "prefix", "sectors", "writes"},
	} {
		shapes := map[string]bool{}
		for seed := range uint64(2000) {
			shapes[shapeOf(&api.Fault{Tear: tear, Seed: seed})] = true
		}
		if got := slices.Sorted(maps.Keys(shapes)); !slices.Equal(got, want) {
			t.Errorf("tear %q spares %q, want %q", tear, got, want)
		}
	}
}
