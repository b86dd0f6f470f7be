package main

import (
	"os"
	"path/filepath"
	"testing"

	"fermata/experiments/result/resulttest"
)

func TestRun_MeasuresBothArms(t *testing.T) {
	if testing.Short() {
		t.Skip("it builds fermata")
	}
	doc := resulttest.Quick[row](t, run)
	r := doc.Rows[0]
	if len(r.Ratio) != 2 || len(doc.Goals) != 2 || r.Files < 100 || r.StoredMiB >= r.ResultMiB {
		t.Fatalf("%+v", doc)
	}
	for i, ratio := range r.Ratio {
		if ratio != r.PullS[i]/r.TarS[i] || r.SyncedS[i] <= r.TarS[i] || r.MemoryMiB[i] < 1 {
			t.Errorf("turn %d of %+v", i, r)
		}
	}
}

func TestBuild_AlwaysGivesTheSameImage(t *testing.T) {
	var indexes [2]string
	for i := range indexes {
		im, err := build(t.Context(), t.TempDir(), mib)
		if err != nil {
			t.Fatal(err)
		}
		index, err := os.ReadFile(filepath.Join(im.dir, "index.json"))
		if indexes[i] = string(index); err != nil {
			t.Fatal(err)
		}
	}
	if indexes[0] != indexes[1] {
		t.Errorf("%q", indexes)
	}
}
