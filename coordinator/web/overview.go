package web

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// recentEntries is how much of the history the overview shows.
const recentEntries = 8

type clusterRow struct {
	Name, State, Note string
	Mood              mood
	Guests            int
	Stable, Transient string // ages of the newest checkpoints
	AtRisk            string

	atRisk time.Duration // work since the newest stable checkpoint, or since the start if that is later
}

func (s Site) clusterRow(c store.Cluster, heard status.Heard, plans map[string]status.Plan) clusterRow {
	standing := heard.Standing(c, plans[c.Name], s.Now)
	state := standing.State
	row := clusterRow{Name: c.Name, State: status.Word(state), Mood: idle, Stable: s.ago(c.Checkpoints.Last)}
	if newest, ok := c.Tier.Newest(); ok {
		row.Transient = s.ago(newest.Begun)
	}
	if life.Of(c).Up() && !standing.Finished {
		row.Guests = len(c.Assignments)
	}
	warning := standing.Tier.GetDrainProblem()
	if standing.AtWork {
		warning = note(c.Checkpoints.Reason, standing.Unprotected(), warning)
		row.atRisk = c.AtRisk(c.Checkpoints.Last, s.Now)
		row.AtRisk = roughly(row.atRisk)
	}
	row.Note = note(cmp.Or(standing.Reason, c.Recovery.Failure), c.Recovery.Reason, warning)
	switch {
	case standing.Stuck(), standing.Failure != store.Healthy:
		row.Mood = bad
	case warning != "", state == api.ClusterState_CLUSTER_STATE_WAITING:
		row.Mood = warn
	case state == api.ClusterState_CLUSTER_STATE_RUNNING:
		row.Mood = good
	}
	return row
}

type overview struct {
	Clusters                     listing[clusterRow]
	Unreadable                   string // why clusters are missing
	All, Troubled, Guests        int
	Exposed                      clusterRow // has the most work at risk
	Nodes, TroubledNodes         int
	MemoryBytes, UsedMemoryBytes uint64
	Activity                     activity
}

// overview asks no node, reads nothing in the repository and decodes only new specifications. So it is quick on a
// large site, and answers while nodes or the file system hang.
func (s Site) overview(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	var o overview
	records, err := s.Store.Clusters(ctx)
	if err != nil && len(records) == 0 {
		return nil, err
	} else if err != nil {
		o.Unreadable = note(err.Error())
	}
	entries, err := s.History.Recent(ctx, recentEntries)
	if err != nil {
		return nil, err
	}
	o.Activity = activity{Running: s.running(""), Entries: entryRows(entries)}
	reports := s.Nodes.Reports()
	for _, r := range reports {
		row := nodeRowOf(r.Node, !r.Lost)
		if o.Nodes++; row.Mood.troubled() {
			o.TroubledNodes++
		}
		if !r.Lost {
			o.MemoryBytes, o.UsedMemoryBytes = o.MemoryBytes+row.MemoryBytes, o.UsedMemoryBytes+row.UsedBytes
		}
	}
	heard, plans, rows := status.HeardOf(reports), s.Plans.Of(records), make([]clusterRow, 0, len(records))
	for _, c := range records {
		row := s.clusterRow(c, heard, plans)
		rows = append(rows, row)
		if o.All, o.Guests = o.All+1, o.Guests+row.Guests; row.Mood.troubled() {
			o.Troubled++
		}
		if row.atRisk > o.Exposed.atRisk {
			o.Exposed = row
		}
	}
	slices.SortStableFunc(rows, func(a, b clusterRow) int { return rank[a.Mood] - rank[b.Mood] })
	o.Clusters = filtered(rows, form, func(r clusterRow) []string { return []string{r.Name, r.State, r.Note} })
	return render(s, "overview", "Overview", o)
}
