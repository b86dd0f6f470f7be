package operation

import (
	"context"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/record"
	"fermata/coordinator/recovery"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// firstDoubt is the pause after a report of damage that was not confirmed. In that time, a node opens its packs and
// reads again. The pause doubles, because a verification reads every byte.
const firstDoubt = 2 * time.Second

// suspicion is a node's report of damage, for as long as the node keeps it up.
type suspicion struct {
	pause   time.Duration // 0: it has not been examined
	next    time.Time     // of the next examination
	finding string        // of the last one, to be added to the node's words
}

// confirms reports whether the damage is certain, so that guests may be ended for it. The fault may lie with the node.
func (r *Runner) confirms(ctx context.Context, s *suspicion, from manifest.Round, transient bool, p Progress) bool {
	if time.Now().Before(s.next) {
		return false
	}
	lost := s.pause > 0 // what only nodes can read counts as damaged if they say so again
	if !transient {
		found, err := r.Archive.Lost(ctx, from.Cluster, from.Epoch, p.verified)
		switch fault.ClassOf(err) {
		case fault.NotFound, fault.Corrupt: // the guests hold its packs, but its manifest is gone
		case fault.None:
			lost, s.finding = found, " (the coordinator finds the checkpoint intact, so check the node's mount)"
		default:
			lost, s.finding = false, " (not confirmed: "+text.OneLine(err)+")"
		}
	}
	s.pause = max(2*s.pause, firstDoubt)
	s.next = time.Now().Add(s.pause)
	return lost
}

// awaitCertainty holds a recovery back while its only cause is damage that has not been confirmed.
//
// On error: the class is busy if the cluster or its failure has changed meanwhile.
func (r *Runner) awaitCertainty(
	ctx context.Context, cluster string, needs life.Precondition,
) (confirmed bool, _ error) {
	var doubt suspicion
	told := false
	err := wait.Until(ctx, firstDoubt/4, func() (bool, error) {
		c, err := r.Store.Cluster(ctx, cluster)
		if err != nil {
			return false, err
		}
		report, err := r.suspected(ctx, c)
		switch {
		case err != nil, report == "" && doubt.pause == 0:
			return err == nil, err
		case report == "" || needs(c) != nil:
			return false, fault.New(fault.Busy, "the failure of cluster %s has changed", cluster)
		}
		from := manifest.Round{Cluster: cluster, Epoch: c.Lineage.Origin}
		if from.Epoch == 0 { // a branch
			if from.Cluster, from.Epoch, err = record.ParseID(c.Lineage.Branched); err != nil {
				return false, err
			}
		}
		if _, transient := c.Tier.Find(c.Lineage.Origin); r.confirms(ctx, &doubt, from, transient, quiet) {
			confirmed = true
			return true, nil
		}
		if !told && doubt.finding != "" {
			told = true
			r.History.Record(&api.HistoryEntry{Kind: history.RecoveryNeeded, Cluster: cluster, Text: report + doubt.finding})
		}
		return false, nil
	})
	return confirmed, err
}

// suspected returns what the nodes report about a cluster, if its policy would recover it for nothing but damage.
func (r *Runner) suspected(ctx context.Context, c store.Cluster) (report string, _ error) {
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return "", err
	}
	infos, err := r.Store.NodesNamed(ctx, c.AssignedNodes())
	if err != nil {
		return "", err
	}
	f, _ := recovery.Observe(c, inventory.Registered(infos), r.Nodes.Lost)
	if !onlySuspected(f, s) {
		return "", nil
	}
	return f.Text, nil
}

func onlySuspected(f recovery.Failure, s *spec.Spec) bool {
	return f.Suspected != 0 && f.Causes&s.Policies.Recovery.On == f.Suspected
}
