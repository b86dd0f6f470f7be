package slurm

import (
	"maps"
	"testing"
)

func TestParseComment_TakesOnlyOurWord(t *testing.T) {
	got, want := parseComment("key=other fermata:key=sim,,interval=10m note"), map[string]string{"key": "sim", "interval": "10m"}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
