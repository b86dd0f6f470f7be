package view

import (
	"fmt"
	"io"

	"fermata/cmd/internal/render"
)

// PerNode is the output of a command for a list of nodes. Each element is its output for one node.
type PerNode[D render.Document] struct {
	Nodes []D `json:"nodes"`
}

// WriteTable writes the output for each node, with empty lines between them.
func (d PerNode[D]) WriteTable(w io.Writer) error {
	for i, doc := range d.Nodes {
		if i > 0 {
			if _, err := io.WriteString(w, "\n"); err != nil {
				return err
			}
		}
		if drain, isDrain := render.Document(doc).(Drain); isDrain && len(drain.Clusters) > 0 {
			if _, err := fmt.Fprintf(w, "node %s:\n", drain.Node); err != nil { // its table names only clusters
				return err
			}
		}
		if err := doc.WriteTable(w); err != nil {
			return err
		}
	}
	return nil
}
