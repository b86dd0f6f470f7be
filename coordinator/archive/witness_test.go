package archive

import (
	"slices"
	"testing"

	"fermata/coordinator/record"
	"fermata/protocol/api"
)

func TestUnchecked_SparesOnlyThePacksOfNodesThatVouch(t *testing.T) {
	got := unchecked([]*api.NodeImage{
		{Packs: []string{"a", "b", "c"}, Witnesses: []string{"b"}},
		{Packs: []string{"c", "d"}},
	}, record.Carried{Packs: []string{"e"}})
	if want := []string{"b", "c", "d", "e"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
