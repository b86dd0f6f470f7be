package lifecycle

import "testing"

func TestInRanges(t *testing.T) {
	for table, want := range map[string]bool{
		"         0          0 4294967295\n": true,  // the first namespace
		"0 1000 1\n":                         false, // unshare -Ur
		"0 1000 1\n1 100000 65536\n":         true,  // with subordinate IDs
		"0 100000 65534\n":                   false,
	} {
		if got := inRanges(table, 65534); got != want {
			t.Errorf("%q has nobody: %v", table, got)
		}
	}
}
