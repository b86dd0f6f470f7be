package capture

import (
	"encoding/binary"
	"errors"
	"os"
	"testing"
)

// The files are what /proc shows without CAP_SYS_ADMIN, for a page in swap space and for a marker alike.
func TestHoles_AreNoPagesThatMayBeSwapped(t *testing.T) {
	t.Chdir(t.TempDir())
	pagemap, err := os.Create("pagemap")
	base, baseErr := os.Create("base")
	const swappedAndProtected uint64 = 1<<62 | 1<<57
	err = errors.Join(err, baseErr, base.Truncate(pageBytes),
		binary.Write(pagemap, binary.LittleEndian, swappedAndProtected))
	if err != nil {
		t.Fatal(err)
	}
	h := holes{pagemap: pagemap, base: base}
	defer func() { _ = h.close() }()
	for swapped, want := range map[string]int64{"       0": pageBytes, "      40": 0} {
		written := os.WriteFile("status", []byte("VmPTE:\t 0 kB\nVmSwap:\t"+swapped+" kB\n"), 0o600)
		if end, err := h.end(0, pageBytes); errors.Join(written, err) != nil || end != want {
			t.Errorf("with %s kB swapped, the hole ends at %d (%v), want %d", swapped, end, err, want)
		}
	}
}
