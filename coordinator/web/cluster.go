package web

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/record"
	"fermata/coordinator/spec"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// listBudget bounds the wait for the repository. The rest of a cluster's page does not need it.
const listBudget = 20 * time.Second

type guestRow struct {
	*api.GuestStatus
	Word string
	Mood mood
}

func guestRows(guests []*api.GuestStatus) (rows []guestRow) {
	for _, g := range guests {
		row := guestRow{g, strings.ToLower(strings.TrimPrefix(g.GetState().String(), "GUEST_STATE_")), idle}
		switch state := g.GetState(); {
		case g.GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF:
			row.Word = "powered off"
		case state == api.GuestState_GUEST_STATE_DEAD, state == api.GuestState_GUEST_STATE_UNKNOWN:
			row.Mood = bad
		case g.GetReason() != "":
			row.Mood = warn
		case state == api.GuestState_GUEST_STATE_RUNNING:
			row.Mood = good
		}
		rows = append(rows, row)
	}
	slices.SortStableFunc(rows, func(a, b guestRow) int { // g2 comes before g10
		return cmp.Or(rank[a.Mood]-rank[b.Mood], len(a.Name)-len(b.Name))
	})
	return rows
}

type clusterPage struct {
	Row      clusterRow
	Gone     bool // only checkpoints are left
	Schedule *api.CheckpointSchedule
	Recovery *api.RecoveryPolicy
	Guests   listing[guestRow]
	Tree     listing[*twig]
	Width    int    // of the drawing of the tree
	Unlisted string // why checkpoints are missing
	Running  []*api.Operation
}

func (s Site) cluster(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	name := form.Get("name")
	if err := store.CheckName("cluster", name); err != nil {
		return nil, err
	}
	records, err := s.Store.Clusters(ctx)
	own := slices.IndexFunc(records, func(c store.Cluster) bool { return c.Name == name })
	if err != nil && own < 0 {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, listBudget, fault.New(fault.Deadline, "the repository is too slow"))
	defer cancel()
	p := clusterPage{Row: clusterRow{Name: name}, Gone: own < 0, Running: s.running(name)}
	list, err := s.Operator.ListCheckpoints(ctx, &api.ListCheckpointsRequest{Cluster: name})
	if err != nil && own < 0 {
		return nil, err
	} else if err != nil {
		p.Unlisted = note(err.Error())
	}
	heard, plans := status.HeardOf(s.Nodes.Reports()), s.Plans.Of(records)
	var c store.Cluster
	var twigs []*twig
	if own >= 0 {
		c = records[own]
		p.Row, p.Guests = s.clusterRow(c, heard, plans), paged(guestRows(heard.Guests(c)), form, "guests")
		if stored, err := spec.Stored(name, c.Spec); err == nil {
			p.Schedule, p.Recovery = stored.Policies.Checkpoint.API(), stored.Policies.RecoveryAPI()
		}
		twigs = append(twigs, &twig{Cluster: &p.Row, Descent: record.DescentOf(c, c.Since)})
	}
	twigs = append(twigs, checkpointTwigs(c, list.GetCheckpoints())...)
	for _, other := range records {
		if strings.HasPrefix(other.Lineage.Branched, name+"@") {
			twigs = withBranch(twigs, s.clusterRow(other, heard, plans), other.Lineage.Branched)
		}
	}
	p.Width, p.Tree = draw(twigs), paged(twigs, form, "from")
	return render(s, "cluster", name, p)
}
