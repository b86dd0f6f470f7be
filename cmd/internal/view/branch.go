package view

import (
	"io"
	"slices"

	"fermata/cmd/internal/render"
)

// Branches is the output of "branch".
type Branches struct {
	Branches []Branch `json:"branches"`
}

// Branch is a cluster that was started from a checkpoint of another one.
type Branch struct {
	Cluster string `json:"cluster"`
	Restart
}

// WriteTable writes one line for each branch, after the warnings of all.
func (d Branches) WriteTable(w io.Writer) error {
	rows := render.NewRows("CLUSTER", "FROM", "GUESTS", "NODES", "TIME (ms)")
	for _, b := range d.Branches {
		if err := b.writeNotes(w, b.Cluster+": "); err != nil {
			return err
		}
		var nodes []string
		for _, a := range b.Plan {
			nodes = append(nodes, a.Node)
		}
		slices.Sort(nodes)
		rows.Add(b.Cluster, b.CheckpointID, len(b.Plan), joined(slices.Compact(nodes)), render.Millis(b.RestartMS))
	}
	return rows.Write(w)
}
