package view

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"fermata/cmd/internal/render"
	"fermata/coordinator/history"
	"fermata/internal/caller"
	"fermata/protocol/api"
)

// Events is the output of "events".
type Events struct {
	Events []Event `json:"events"`
}

// Event is one entry of the history.
type Event history.EntryDocument

// OfEvents converts entries of the history, which stay in their order.
func OfEvents(ms []*api.HistoryEntry) Events {
	return Events{collect(ms, func(m *api.HistoryEntry) Event { return Event(history.OfEntry(m)) }, func(e Event) uint64 { return e.Number })}
}

// WriteTable writes one line for each event.
func (d Events) WriteTable(w io.Writer) error {
	rows := render.NewRows("TIME", "EVENT", "ABOUT", "BY", "TEXT")
	for _, e := range d.Events {
		rows.Add(render.Time(e.Time), e.Kind, e.about(), e.by(), e.Text)
	}
	return rows.Write(w)
}

// WriteTable writes the event as one line, whose columns do not depend on other events.
func (e Event) WriteTable(w io.Writer) error {
	line := fmt.Sprintf("%s  %-18s  %-12s  %-14s  %s", render.Time(e.Time), e.Kind, cmp.Or(e.about(), "-"), cmp.Or(e.by(), "-"), e.Text)
	_, err := fmt.Fprintln(w, render.Clean(line))
	return err
}

// about returns what the event concerns, such as sim/g1 on n2.
func (e Event) about() string { return subject(strings.TrimSuffix(e.Cluster+"/"+e.Guest, "/"), e.Node) }

func subject(cluster, node string) string {
	if cluster == "" || node == "" {
		return cluster + node
	}
	return cluster + " on " + node
}

func (e Event) by() string {
	if e.Operation == nil {
		return ""
	}
	return caller.Shown(e.Operation.By)
}

// Operations is the output of "operations list".
type Operations struct {
	Operations []Operation `json:"operations"`
}

// Operation is the output of "operations show".
type Operation history.OperationDocument

// OfOperation converts an operation of the API.
func OfOperation(m *api.Operation) Operation { return Operation(history.OfOperation(m)) }

// OfOperations converts the coordinator's answer, and sorts the operations by their beginning.
func OfOperations(m *api.ListOperationsReply) Operations {
	return Operations{collect(m.GetOperations(), OfOperation, func(o Operation) int64 { return o.Begun.UnixNano() })}
}

// WriteTable writes one line for each operation.
func (d Operations) WriteTable(w io.Writer) error {
	rows := render.NewRows("ID", "ABOUT", "STATE", "BEGUN", "TOOK", "BY", "TEXT")
	for _, o := range d.Operations {
		rows.Add(o.ID, subject(o.Cluster, o.Node), o.State, render.Time(o.Begun), o.took(), caller.Shown(o.By), o.Text)
	}
	return rows.Write(w)
}

// WriteTable writes the operation.
func (o Operation) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("operation", o.ID)
	f.Add("cluster", o.Cluster)
	f.Add("node", o.Node)
	f.Add("state", o.State)
	f.Add("by", caller.Shown(o.By))
	f.Add("begun", render.Time(o.Begun))
	f.Add("took", o.took())
	f.Add("checkpoint", o.CheckpointID)
	f.Add("text", o.Text)
	return f.Write(w)
}

func (o Operation) took() time.Duration {
	return time.Duration(o.DurationMS * float64(time.Millisecond)).Round(time.Millisecond)
}
