package web

import (
	"context"
	"net/url"
	"slices"

	"fermata/internal/nodestate"
	"fermata/protocol/api"
)

type nodeRow struct {
	*api.NodeInfo
	State, Note string
	Mood        mood
	UsedBytes   uint64
}

func nodeRowOf(n *api.NodeInfo, alive bool) nodeRow {
	problem := note(n.GetRepositoryProblem(), n.GetTier().GetProblem())
	state := nodestate.Of(n, alive)
	row := nodeRow{
		NodeInfo: n, State: string(state), Mood: good, Note: note(problem, n.GetCordon()),
		UsedBytes: n.GetMemoryBytes() - min(n.GetMemoryFreeBytes(), n.GetMemoryBytes()),
	}
	switch {
	case state == nodestate.Lost:
		row.Mood, row.Note = bad, note("last seen "+date(n.GetLastSeenUnixNs()), row.Note)
	case state == nodestate.NoRepository:
		row.Mood = bad
	case problem != "":
		row.Mood = warn
	case state == nodestate.Cordoned:
		row.Mood = idle
	}
	return row
}

// Clusters returns the names of those that have guests on the node.
func (r nodeRow) Clusters() (names []string) {
	for _, g := range r.GetGuests() {
		names = append(names, g.GetCluster())
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (s Site) nodes(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	infos, err := s.Store.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	rows := make([]nodeRow, len(infos))
	for i, n := range infos {
		rows[i] = nodeRowOf(n, n.GetAlive())
	}
	slices.SortStableFunc(rows, func(a, b nodeRow) int { return rank[a.Mood] - rank[b.Mood] })
	return render(s, "nodes", "Nodes", filtered(rows, form, func(r nodeRow) []string {
		return append(r.Clusters(), r.Name, r.State, r.Note, r.Version)
	}))
}
