package index

import (
	"testing"

	"pgregory.net/rapid"

	"fermata/imageio/object"
	"fermata/imageio/pack"
)

// TestCursor_AgreesWithLookup follows each pack, also where another pack is preferred for some of its objects.
func TestCursor_AgreesWithLookup(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		x := NewLowest()
		asked := []object.ID{{0xff}}
		for _, name := range rapid.SliceOfNDistinct(rapid.Byte(), 1, 4, rapid.ID).Draw(t, "packs") {
			var objects []pack.Object
			for i, n := range rapid.SliceOfN(rapid.Byte(), 1, 20).Draw(t, "objects") {
				id := object.Sum([]byte{n})
				objects, asked = append(objects, pack.Object{ID: id, Offset: uint32(i), Length: 1}), append(asked, id)
			}
			x.Add(pack.ID{name}, objects)
		}
		c := Cursor{Index: x}
		for i, id := range append(asked, object.ID{0xff}) {
			want, known := x.Lookup(id)
			if got, ok := c.Lookup(id); got != want || ok != known {
				t.Fatalf("lookup %d: %+v, %v; want %+v, %v", i, got, ok, want, known)
			}
		}
	})
}
