package inject

import "testing"

func TestParseSpan_KeepsAPathWithSpaces(t *testing.T) {
	const path = "/home/my tools/libc.so.6"
	s, name, err := parseSpan("1000-2000 r-xp 00026000 fe:00 4711      " + path + "\n")
	if want := (span{begin: 0x1000, end: 0x2000, code: true}); s != want || name != path || err != nil {
		t.Errorf("got %+v, %q, %v; want %+v, %q", s, name, err, want, path)
	}
}
