package signalname_test

import (
	"testing"

	"fermata/internal/signalname"
)

func TestParse(t *testing.T) {
	for name, want := range map[string]int{
		"SIGINT": 2, "quit": 3, "15": 15, "SIGRTMIN+3": 37, "RTMAX-1": 63, "SIGRTMIN": 34,
		"": 0, "0": 0, "65": 0, "-9": 0, "RTMIN-1": 0, "RTMAX+1": 0, "RTMINX": 0, "SIGSTOPP": 0,
	} {
		if got := signalname.Parse(name); int(got) != want {
			t.Errorf("%q: got %d, want %d", name, got, want)
		}
	}
}
