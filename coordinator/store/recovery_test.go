package store_test

import (
	"slices"
	"testing"

	"fermata/coordinator/store"
)

func TestContinues_LeavesAbandonedCheckpointsOut(t *testing.T) {
	var c store.Cluster
	all := []uint64{2, 3, 4, 6, 7}
	for _, step := range []struct {
		what        string
		epoch, from uint64
		want        []uint64 // of the checkpoints before epoch
	}{
		{"boot", 1, 0, nil},
		{"rollback", 5, 3, []uint64{2, 3}},
		{"recovery", 8, 7, []uint64{6, 7}},
		{"recovery from an older one", 9, 6, []uint64{6}},
		{"return to one that was left", 10, 4, []uint64{4}},
		{"boot", 11, 0, nil},
	} {
		c.Since, c.Lineage = step.epoch, c.NextLineage(step.from)
		got := slices.DeleteFunc(slices.Clone(all), func(e uint64) bool { return e > step.epoch || !c.Continues(e) })
		if !slices.Equal(got, step.want) {
			t.Errorf("after the %s in epoch %d: %v, want %v", step.what, step.epoch, got, step.want)
		}
	}
}
