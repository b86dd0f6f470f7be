package trials

import (
	"os"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// TestTier_KeepsWork has one halted guest on n1. Only evidence or an order may end its transient checkpoints.
func TestTier_KeepsWork(t *testing.T) {
	r := newTierRig(t, 3, smallTierMiB)
	r.withFailpoints()
	r.app.Count = 1
	r.start()
	r.must(nil, "node", "cordon", "n3", "--reason", "no partner")
	r.must(nil, "cluster", "create", "-f", r.haltedSpec("[{name: g1}]", ""))
	r.must(nil, "cluster", "start", r.cluster, "--on", "g1=n1")
	r.part("dry run", (*rig).rehearseBesideRounds)
	r.part("unusable tier", (*rig).avoidUnusableTier)
	r.part("holders cannot read", (*rig).awaitHolders)
}

// eventTexts returns the texts of all events of a kind.
func (r *rig) eventTexts(kind string) (texts []string) {
	r.Helper()
	all, err := r.Events(r.Context(), kind, time.Time{})
	r.check(err)
	for _, e := range all {
		texts = append(texts, e.Text)
	}
	return texts
}

// blockTier puts a file in the place of a node's tier.
func (r *rig) blockTier(node string) (restore func()) {
	dir := r.TierDir(node)
	r.check(os.Rename(dir, dir+".aside"))
	r.check(os.WriteFile(dir, nil, 0o600))
	return func() {
		r.check(os.Remove(dir))
		r.check(os.Rename(dir+".aside", dir))
		r.until("the tier of "+node, func() bool {
			n, err := labrun.Ask(r.Context(), r.Lab, api.OperatorClient.GetNode, &api.GetNodeRequest{Name: node})
			return err == nil && n.GetTier().Usable()
		})
	}
}

func (r *rig) rehearseBesideRounds() {
	r.direct()
	id := r.transient()
	r.must(nil, "node", "uncordon", "n3")
	if r.rollBackTo(id, "--dry-run", "--on", "g1=n3"); len(r.packsIn("n3")) > 0 {
		r.Error("the dry run has copied packs")
	}
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "50ms")
	for range 5 {
		r.must(nil, "rollback", r.cluster, "--dry-run")
	}
	r.must(nil, "cluster", "policy", "set", r.cluster, "--transient", "never")
	if found := r.eventTexts(history.Damage); len(found) > 0 {
		r.Errorf("dry runs have found damage: %q", found)
	}
}

func (r *rig) avoidUnusableTier() {
	r.direct()
	id := r.transient()
	defer r.blockTier("n1")()
	r.refused(fault.NoSpace, []string{id, "n1", "--from"}, "rollback", r.cluster, "--on", "g1=n1")
	if r.rollBackTo(id); r.awaitCalm()[0].Node == "n1" {
		r.Error("the guest is on the node that cannot read its parts")
	}
}

func (r *rig) awaitHolders() {
	r.direct()
	id := r.transient()
	for member, partner := range r.tierStatus().GetPartners() {
		first, second := r.blockTier(member), r.blockTier(partner)
		r.refused(fault.Unavailable, []string{id, "may have a copy"}, "rollback", r.cluster)
		r.refused(fault.Unavailable, []string{id, "may have a copy"}, "checkpoints", "drain", r.cluster)
		first()
		second()
	}
	r.rollBackTo(id, "--on", "g1=n1")
}
