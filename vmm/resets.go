package vmm

import "time"

// Resets says how often a guest has booted again since it was launched, adopted or loaded.
type Resets struct {
	Count     uint64     `json:"count"`
	Last      time.Time  `json:"last"`
	LastCause ResetCause `json:"last_cause"`
}

// ResetCause says who has reset a guest.
type ResetCause string

// The causes of a reset.
const (
	ResetByGuest ResetCause = "guest"   // it has rebooted or crashed
	ResetByHost  ResetCause = "host"    // through its monitor
	ResetUnknown ResetCause = "unknown" // nobody was connected to its monitor
)
