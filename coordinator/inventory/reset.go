package inventory

import (
	"fmt"
	"time"

	"fermata/protocol/api"
)

// A guest in a loop of reboots must not push all else out of the history. After its first resets, it gets one entry
// for each period.
const (
	firstResets = 10
	resetPeriod = 10 * time.Minute
)

// resetSerial returns a number that grows whenever a guest's resets deserve another entry. It follows from the node's
// report alone, so all leaders agree on it.
func resetSerial(r *api.GuestResets) uint64 {
	if r.GetCount() <= firstResets {
		return r.GetCount()
	}
	return firstResets + 1 + uint64(r.GetLastUnixNs())/uint64(resetPeriod)
}

func resetText(r *api.GuestResets) string {
	what := "it was reset while its agent was away"
	switch r.GetLastCause() {
	case "guest":
		what = "it rebooted or crashed"
	case "host":
		what = "an injected fault or another user of its monitor reset it"
	}
	return fmt.Sprintf("%s at %s; resets since its last start, restart or rollback: %d",
		what, time.Unix(0, r.GetLastUnixNs()).UTC().Format(time.RFC3339), r.GetCount())
}
