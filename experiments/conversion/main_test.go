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
	doc := resulttest.Quick[row](t, run, "-only", "Debian")
	r := doc.Rows[0]
	if len(r.Ratio) != 2 || len(doc.Goals) != 3 || r.ResultMiB < r.SizeMiB || r.Files < 100 || r.StoredMiB >= 8 {
		t.Fatalf("%+v", doc)
	}
	for i, ratio := range r.Ratio {
		if ratio != r.PullS[i]/r.TarS[i] || r.SyncedS[i] <= r.TarS[i] || r.MemoryMiB[i] < 1 {
			t.Errorf("turn %d of %+v", i, r)
		}
	}
}

func TestBuild_CountsDataAndNames(t *testing.T) {
	const name, attribute = int64(len("0000000.dat")), int64(len("user.origin") + 300)
	want := []census{
		{2, 600, 2 * name}, {2, 0, 2 * name}, {2, 0, 2 * 255}, {2, 0, 2 * (name + attribute)}, {3, 0, 3 * name},
	}
	for i, s := range shapes(options{files: 2, beyond: 3})[1:] {
		if im, err := build(t.Context(), t.TempDir(), s.layers); err != nil || im.census() != want[i] {
			t.Errorf("%s: %+v, %v", s.name, im.census(), err)
		}
	}
}

func TestBuild_AlwaysGivesTheSameImage(t *testing.T) {
	var indexes [2]string
	for i := range indexes {
		im, err := build(t.Context(), t.TempDir(), debian(mib))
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
