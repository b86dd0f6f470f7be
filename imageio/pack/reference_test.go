package pack

import (
	"encoding/hex"
	"strings"
	"testing"

	"fermata/imageio/basefile"
	"fermata/imageio/object"
)

// TestReference_Version3 decodes tables that were written by hand from FORMAT.md. They must stay
// readable for ever.
func TestReference_Version3(t *testing.T) {
	hash := func(first string) string { return first + strings.Repeat("00", 31) }
	head := "0060000400000000" + hash("aa") + "01000000" + "02000000" + "2f62"
	decode := func(text string) (*Reference, error) {
		data, err := hex.DecodeString(text)
		if err != nil {
			t.Fatal(err)
		}
		return (&tableReader{data}).reference()
	}
	got, err := decode(head + hash("01") + "0200" + hash("02") + "0300" + hash("03") + "0500")
	want := &Reference{
		basefile.File{Size: 64<<20 + 6<<12, SHA256: [32]byte{0xaa}, Path: "/b"},
		basefile.Part{Number: 1, IDs: []object.ID{{1}, {2}, {3}}, Pages: []uint16{2, 3, 5}},
	}
	if err != nil || !got.equal(want) {
		t.Fatalf("%+v, %v, want %+v", got, err, want)
	}
	if runs, _ := (&Trailer{Reference: got}).Contents(); len(runs) != 2 || runs[1].Offset != 64<<20+5<<12 {
		t.Errorf("runs %+v, want pages 2 and 3, then page 5", runs)
	}
	for name, text := range map[string]string{
		"beyond the file": head + hash("01") + "0600",
		"listed twice":    head + hash("01") + "0200" + hash("02") + "0200",
		"half an entry":   head + hash("01"),
		"half a path":     head[:len(head)-2],
	} {
		if _, err := decode(text); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}
