package view

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/protocol/api"
)

// Drain is the output of "node drain" and "node leave".
type Drain struct {
	Node     string    `json:"node"`
	Clusters []Drained `json:"clusters"`
	Parts    []Handed  `json:"parts,omitempty"`
}

// Drained is a cluster that had guests on a drained node.
type Drained struct {
	Name         string `json:"name"`
	Moved        bool   `json:"moved"`
	CheckpointID string `json:"checkpoint_id"`         // from which it was restarted, or with which it waits
	Problem      string `json:"problem"`               // why it was neither moved nor saved
	Waiting      string `json:"waiting,omitempty"`     // why it has not been restarted yet
	Left         string `json:"left,omitempty"`        // why there was nothing to save
	Final        bool   `json:"final"`                 // its guests have not run after that checkpoint
	NotFinal     string `json:"not_final,omitempty"`   // why they may have
	NotDurable   bool   `json:"not_durable,omitempty"` // the checkpoint is only in the tiers so far

	Warnings []string `json:"warnings,omitempty"` // of the checkpoint
}

// Handed is another cluster of whose transient checkpoints a drained node had parts.
type Handed struct {
	Name         string `json:"name"`
	CheckpointID string `json:"checkpoint_id"` // does not need the node
	Problem      string `json:"problem"`       // why there is no such checkpoint
}

// OfDrain converts the coordinator's report.
func OfDrain(m *api.DrainReport) Drain {
	d := Drain{Node: m.GetNode()}
	d.Clusters = collect(m.GetClusters(), func(c *api.DrainedCluster) Drained {
		return Drained{
			Name: c.GetName(), Moved: c.GetProblem()+c.GetWaiting()+c.GetLeft() == "", CheckpointID: c.GetCheckpointId(),
			Problem: c.GetProblem(), Waiting: c.GetWaiting(), Final: c.GetFinal(), NotFinal: c.GetNotFinal(),
			NotDurable: c.GetNotDurable(), Left: c.GetLeft(), Warnings: c.GetWarnings(),
		}
	}, func(c Drained) string { return c.Name })
	for _, c := range m.GetParts() {
		d.Parts = append(d.Parts, Handed{c.GetName(), c.GetCheckpointId(), c.GetProblem()})
	}
	return d
}

// problems returns all reasons why the cluster does not simply run elsewhere.
func (c Drained) problems() string {
	all := []string{c.Problem, c.Waiting, c.Left}
	if c.NotDurable {
		all = append(all, "not durable: "+c.CheckpointID+" is only in the tiers until it has drained")
	}
	if c.NotFinal != "" {
		all = append(all, "not final, so some work is repeated: "+c.NotFinal)
	}
	for _, warning := range c.Warnings {
		all = append(all, "warning: "+warning)
	}
	return strings.Join(slices.DeleteFunc(all, func(s string) bool { return s == "" }), "; ")
}

// WriteTable writes one line for each cluster, and then one for each other cluster that had parts on the node.
func (d Drain) WriteTable(w io.Writer) error {
	rows := render.NewRows("CLUSTER", "MOVED", "CHECKPOINT", "PROBLEM")
	for _, c := range d.Clusters {
		moved := yesNo(c.Moved)
		if c.Waiting != "" {
			moved = "waiting"
		}
		rows.Add(c.Name, moved, c.CheckpointID, c.problems())
	}
	var notes render.Fields
	for _, c := range d.Parts {
		notes.Add(c.Name, cmp.Or(c.Problem, "its parts on the node are no longer needed"))
	}
	var err error
	if len(d.Clusters) == 0 {
		_, err = fmt.Fprintf(w, "node %s is cordoned, and no cluster has guests there\n", d.Node)
	} else {
		err = rows.Write(w)
	}
	if err != nil || len(d.Parts) == 0 {
		return err
	}
	if _, err := fmt.Fprintln(w); err != nil {
		return err
	}
	return notes.Write(w)
}

// Returned is the output of "node return".
type Returned struct {
	Node   string `json:"node"`
	Cordon string `json:"cordon"` // that remains
}

// WriteTable says whether the node takes guests again.
func (r Returned) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("node", r.Node)
	if r.Cordon == "" {
		f.Add("cordon", "none")
	} else {
		f.Add("cordon", r.Cordon+" (it stays until fermata node uncordon)")
	}
	return f.Write(w)
}
