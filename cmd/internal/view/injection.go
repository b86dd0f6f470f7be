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

	GuestHits  map[string]uint64 `json:"guest_hits,omitempty"` // a frame counts for both ends of its link
	Failures   []string          `json:"failures,omitempty"`   // why it has not done all that it should
	LostWrites uint64            `json:"lost_writes,omitempty"`
	Unflushed  []DiskWrite       `json:"unflushed,omitempty"` // that a power cut has kept

	text string
}

// Link is a direction between two guests that a partition cuts.
type Link struct {
	From string `json:"from"`
	To   string `json:"to"`
}

// DiskWrite is a write that a guest had not flushed when its power failed.
type DiskWrite struct {
	Guest       string `json:"guest"`
	Number      int    `json:"number"` // for lose-writes
	Disk        string `json:"disk"`
	OffsetBytes uint64 `json:"offset_bytes"`
	Bytes       uint64 `json:"bytes"`
}

// OfInjection converts an injection of the API.
func OfInjection(m *api.Injection) Injection {
	d := Injection{
		ID: m.GetId(), Cluster: m.GetCluster(), Kind: m.GetFault().GetKind(), Keys: map[string]string{}, State: "ended",
		Begun: time.Unix(0, m.GetBegunUnixNs()).UTC(), By: m.GetBy(), Hits: m.GetHits(), Details: m.GetDetails(),
		Unknown: m.GetUnknown(), GuestHits: m.GetGuestHits(), Failures: m.GetFailures(), LostWrites: m.GetLostWrites(),
	}
	numbers := map[string]int{}
	for _, w := range m.GetUnflushed() {
		numbers[w.GetGuest()]++
		d.Unflushed = append(d.Unflushed,
			DiskWrite{w.GetGuest(), numbers[w.GetGuest()], w.GetDisk(), w.GetOffsetBytes(), w.GetBytes()})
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
