package view

import (
	"fmt"

	"fermata/cmd/internal/render"
	"fermata/protocol/api"
)

// Resets says how often a guest has booted again in its present incarnation.
type Resets struct {
	Count     uint64  `json:"count"`
	Last      Instant `json:"last"`
	LastCause string  `json:"last_cause"` // guest, host (as by an injected fault) or unknown
}

func ofResets(m *api.GuestResets) Resets {
	return Resets{Count: m.GetCount(), Last: instant(m.GetLastUnixNs()), LastCause: m.GetLastCause()}
}

// after appends the resets to what else there is to say about a guest.
func (r Resets) after(said string) string {
	if r.Count == 0 {
		return said
	}
	if said != "" {
		said += "; "
	}
	when := "at " + render.Time(r.Last.Time)
	if r.LastCause == "host" {
		when += " from outside"
	}
	if r.Count == 1 {
		return said + "reset " + when
	}
	return fmt.Sprintf("%sreset %d times, last %s", said, r.Count, when)
}
