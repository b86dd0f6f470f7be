package main

import (
	"path/filepath"
	"strings"
	"testing"

	"fermata/experiments/guests/quick"
	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// TestLong_TestsOfAComposeFile is the first part of the demo. It takes about 15 minutes.
func TestLong_TestsOfAComposeFile(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.UFFD, mustrun.Python)
	lab, err := labrun.NewScratch(t.Context(), "", name, 2)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := lab.End(); err != nil {
			t.Error(err)
		}
	}()
	samples, err := filepath.Abs(filepath.Join("..", "..", quick.SamplesDir))
	if err == nil {
		lab.Env, err = containers.ForRedisSamples(t.Context(), lab.Fermata, mustrun.GuestDir(t))
	}
	if err != nil {
		t.Fatal(err)
	}
	rows, err := redisHunt{lab.Lab, samples, t.TempDir(), t.Output()}.run(t.Context())
	if err != nil || len(rows) != 3 || !strings.Contains(rows[0].Reason, "writes acknowledged") {
		t.Fatalf("%+v, %v", rows, err)
	}
	for _, r := range rows {
		if err := r.surprise(); err != nil {
			t.Error(err)
		}
	}
}
