package view

import (
	"io"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/internal/plural"
)

// Down is the output of "down". The lists of checkpoints begin with the oldest.
type Down struct {
	Cluster     string   `json:"cluster"`
	DryRun      bool     `json:"dry_run"`
	Existed     bool     `json:"existed"` // false: the cluster was deleted before
	Guests      []string `json:"ended_guests"`
	Unconfirmed []string `json:"unconfirmed_guests"` // "GUEST on NODE": they may still run there
	Deleted     []string `json:"deleted_checkpoints"`
	Kept        []string `json:"kept_checkpoints"`
	FreedBytes  uint64   `json:"freed_bytes"`
}

// WriteTable writes one line for the cluster, its guests, and each list of checkpoints.
func (d Down) WriteTable(w io.Writer) error {
	is := "deleted"
	ended, deleted, kept := "ended guests", "deleted checkpoints", "kept checkpoints"
	if d.DryRun {
		is, ended, deleted, kept = "would be deleted", "would end", "would delete", "would keep"
	}
	if !d.Existed {
		is = "deleted before"
	}
	var f render.Fields
	f.Add("cluster", d.Cluster+" ("+is+")")
	f.Add(ended, joined(d.Guests))
	f.Add("may still run", strings.Join(d.Unconfirmed, ", "))
	f.Add(deleted, spanOf(d.Deleted))
	f.Add(kept, spanOf(d.Kept))
	if d.FreedBytes > 0 {
		f.Add("freed", render.Bytes(d.FreedBytes))
	}
	return f.Write(w)
}

// spanOf lists a few checkpoints, and counts many.
func spanOf(ids []string) string {
	if len(ids) <= 5 {
		return joined(ids)
	}
	return plural.Count(len(ids), "checkpoint") + ", from " + ids[0] + " to " + ids[len(ids)-1]
}
