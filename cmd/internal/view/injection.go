package view

import (
	"io"
	"strings"
	"time"

	"fermata/cmd/internal/render"
	"fermata/protocol/api"
	"fermata/protocol/injection"
)

// Injections is the output of "inject list" and "inject clear".
type Injections struct {
	Faults []Injection `json:"faults"`
	Silent []string    `json:"silent_nodes"` // whose faults are missing, each with the reason
}

// Injection is the output of "inject".
type Injection struct {
	ID      string            `json:"id"`
	Cluster string            `json:"cluster"`
	Kind    string            `json:"kind"`
	Keys    map[string]string `json:"keys"` // as the flags take them
	Links   []Link            `json:"links,omitempty"`
	State   string            `json:"state"` // active, ended or possible
	Begun   time.Time         `json:"begun"`
	By      string            `json:"by"`
	Hits    uint64            `json:"hits"`
	Details []string          `json:"details,omitempty"`
	Unknown []string          `json:"unknown,omitempty"` // nodes whose hits are missing

	text string
}

// Link is a direction between two guests that a partition cuts.
type Link struct {
	From string `json:"from"`
	To   string `json:"to"`
}

// OfInjection converts an injection of the API.
func OfInjection(m *api.Injection) Injection {
	d := Injection{
		ID: m.GetId(), Cluster: m.GetCluster(), Kind: m.GetFault().GetKind(), Keys: map[string]string{}, State: "ended",
		Begun: time.Unix(0, m.GetBegunUnixNs()).UTC(), By: m.GetBy(), Hits: m.GetHits(), Details: m.GetDetails(),
		Unknown: m.GetUnknown(),
	}
	if m.GetActive() {
		d.State = "active"
	}
	if f := m.GetFault(); f != nil {
		d.text = injection.Text(f)
		for _, k := range injection.Keys() {
			if value := injection.Get(f, k.Name); value != "" {
				d.Keys[k.Name] = value
			}
		}
	}
	for _, l := range m.GetLinks() {
		d.Links = append(d.Links, Link{From: l.GetFrom(), To: l.GetTo()})
	}
	return d
}

// OfInjections converts the coordinator's answer, whose order stays.
func OfInjections(m *api.Injections) Injections {
	d := Injections{Faults: []Injection{}, Silent: append([]string{}, m.GetSilent()...)}
	for _, i := range m.GetInjections() {
		d.Faults = append(d.Faults, OfInjection(i))
	}
	return d
}

// WriteTable writes one line for each fault.
func (d Injections) WriteTable(w io.Writer) error {
	rows := render.NewRows("ID", "STATE", "BEGUN", "HITS", "FAULT", "DETAILS")
	for _, i := range d.Faults {
		rows.Add(i.ID, i.State, render.Time(i.Begun), i.Hits, i.text, few(i.Details, "; ", 2))
	}
	return rows.Write(w)
}

// WriteTable writes the fault.
func (i Injection) WriteTable(w io.Writer) error {
	var links []string
	for _, l := range i.Links {
		links = append(links, l.From+">"+l.To)
	}
	var f render.Fields
	f.Add("id", i.ID)
	f.Add("fault", i.text)
	f.Add("cuts", few(links, " ", 24))
	f.Add("state", i.State)
	f.Add("hits", i.Hits)
	f.Add("details", few(i.Details, "; ", 8))
	return f.Write(w)
}

// few joins the first n items.
func few(items []string, separator string, n int) string {
	if len(items) > n {
		return strings.Join(items[:n], separator) + separator + "..."
	}
	return strings.Join(items, separator)
}
