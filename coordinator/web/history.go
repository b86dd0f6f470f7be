package web

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"fermata/coordinator/history"
	"fermata/protocol/api"
)

// activity is what happens and has happened.
type activity struct {
	Running []*api.Operation
	Entries []entryRow // newest first
}

// running returns the operations that have been running longest.
func (s Site) running(cluster string) []*api.Operation {
	all := s.History.Running(cluster)
	return all[:min(len(all), rowsPerPage)]
}

type entryRow struct{ *api.HistoryEntry }

// Mood takes an unknown kind for a warning.
func (e entryRow) Mood() mood {
	switch kind := e.GetKind(); {
	case strings.HasSuffix(kind, history.Done), kind == history.NodeBack, kind == history.Protected:
		return good
	case strings.HasSuffix(kind, history.Failed), kind == history.NodeLost, kind == history.Damage:
		return bad
	case kind == history.LeaderElected, kind == history.FaultEnded, kind == history.GuestPoweredOff:
		return idle
	}
	return warn
}

func entryRows(entries []*api.HistoryEntry) (rows []entryRow) {
	for _, e := range slices.Backward(entries) {
		rows = append(rows, entryRow{e})
	}
	return rows
}

type historyPage struct {
	Cluster  string
	Listing  listing[entryRow]
	Activity activity
}

func (s Site) history(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	p := historyPage{Cluster: form.Get("cluster")}
	entries, err := s.History.Entries(ctx, func(e *api.HistoryEntry) bool {
		return p.Cluster == "" || e.GetCluster() == p.Cluster
	})
	if err != nil {
		return nil, err
	}
	p.Listing = filtered(entryRows(entries), form, func(e entryRow) []string {
		return []string{date(e.UnixNs), e.Kind, e.Cluster, e.Node, e.Guest, e.Text, e.GetOperation().GetBy()}
	})
	p.Activity = activity{Running: s.running(p.Cluster), Entries: p.Listing.Rows}
	return render(s, "history", "History", p)
}
