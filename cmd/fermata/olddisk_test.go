package main

import (
	"fmt"
	"slices"
	"testing"

	"fermata/cmd/internal/view"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/fault"
)

func TestDisk_OldCheckpointTakesEachImageOfAChain(t *testing.T) {
	r := newDiskRig(t)
	r.sh("mv base moved")
	r.refuses("sim@7 g1 old --base moved --base middle", fault.Invalid, "the topmost first")
	r.exports("sim@7 g1 old --base middle --base moved")
}

func TestDiff_ComparesADiskAcrossItsTwoForms(t *testing.T) {
	r := newDiskRig(t)
	repo, err := repository.Open(t.Context(), repository.Config{Dir: "repo"})
	r.must(err)
	// The disks outside and copied have the same content, and empty has another. Each takes the place of old.
	for i, from := range []string{"outside", "empty"} {
		m, err := repo.Manifest(t.Context(), "sim", 7)
		r.must(err)
		g := &m.Guests[0]
		g.Objects = slices.DeleteFunc(g.Objects, func(o manifest.Object) bool { return o.Name == "old" })
		for _, o := range g.Objects {
			if o.Name == from {
				o.Name = "old"
				g.Objects = append(g.Objects, o)
			}
		}
		m.Epoch = uint64(8 + i)
		r.must(repo.Commit(t.Context(), m))
		got := document[view.CheckpointDiff](t, "checkpoints", "diff", "sim@7", fmt.Sprint("sim@", m.Epoch)).Guests
		if len(got) != i || i == 1 && (len(got[0].Images) != 1 || got[0].ChangedBytes == 0) {
			t.Errorf("with the content of %s: %+v", from, got)
		}
	}
}
