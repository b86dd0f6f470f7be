package model

import (
	"encoding/json"
	"time"
)

// GuestReports is what a checkpoint says of each guest.
type GuestReports []struct {
	Name      string
	PauseMS   float64 `json:"pause_ms"`
	Undrained int     `json:"undrained_nics"`
	Dropped   int     `json:"bypass_dropped"`
}

// DecodeGuestReports reads the field "guests" of a command's output.
func DecodeGuestReports(field json.RawMessage) (all GuestReports) {
	_ = json.Unmarshal(field, &all) // a mere number says nothing
	return all
}

// Pauses returns for how long each guest was paused.
func (all GuestReports) Pauses() map[string]time.Duration {
	pauses := map[string]time.Duration{}
	for _, g := range all {
		pauses[g.Name] = time.Duration(g.PauseMS * float64(time.Millisecond))
	}
	return pauses
}

// MayMissFrames returns the guests with dropped packets, or with a card that has not drained.
func (all GuestReports) MayMissFrames() (names []string) {
	for _, g := range all {
		if g.Undrained+g.Dropped > 0 {
			names = append(names, g.Name)
		}
	}
	return names
}
