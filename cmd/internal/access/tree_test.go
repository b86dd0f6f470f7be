package access

import "testing"

func TestWritesInFlight_OnlyLargeFilesFillTheWindow(t *testing.T) {
	for size, want := range map[int64]int{0: 1, 40 << 10: 2, 1 << 20: 4, 8 << 20: 4, 32 << 20: 16, 1 << 40: 64} {
		if got := writesInFlight(size); got != want {
			t.Errorf("%d writes for a file of %d bytes, want %d", got, size, want)
		}
	}
}
