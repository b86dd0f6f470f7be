package guest

import (
	"errors"
	"testing"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/filler"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
)

// An older agent journals a power-off, but lets the guest's lazy disks stay incomplete.
func TestEndedMeanwhile_KeepsTheLazyDisksOfAFinishedGuest(t *testing.T) {
	h := NewHost(Config{Node: "n1", Log: hclog.NewNullLogger(), Tell: func() {}})
	c := h.newCluster(journal.Cluster{Name: "c"})
	g := &Guest{Cluster: "c", Spec: &api.GuestSpec{Name: "g1"}, Dir: t.TempDir()}
	if _, err := (filler.Job{Disk: "d", Writable: true}).Submit(g.Dir); err != nil {
		t.Fatal(err)
	}
	ending := &journal.Ending{Kind: api.GuestEnding_GUEST_ENDING_POWERED_OFF}
	h.EndedMeanwhile(c, g, journal.Guest{Cluster: "c", Name: "g1", Ending: ending}, errors.New("gone"))
	if len(c.Finished()) != 1 || !filler.Outlasts(g.Dir) {
		t.Errorf("%d guests are finished, jobs kept: %t; want 1 and true", len(c.Finished()), filler.Outlasts(g.Dir))
	}
}
