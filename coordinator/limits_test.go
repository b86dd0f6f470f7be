package coordinator_test

import (
	"strings"
	"testing"
	"time"

	"fermata/coordinator"
	"fermata/protocol/fault/faultgrpc"
	"fermata/protocol/round"
)

// TestLimits_AMessageHoldsAManifest: a manifest without guides must fit into a message to a node. Releases that wrote
// those had a lower limit than there is now.
func TestLimits_AMessageHoldsAManifest(t *testing.T) {
	const unguided = 64 << 20
	if room := faultgrpc.MaxMessageBytes - unguided; room < 16<<20 {
		t.Errorf("a message has room for %d bytes besides such a manifest, want at least 16 MiB", room)
	}
}

// TestConfig_BudgetsFitTheNodes: a coordinator that lets nodes wait longer than they are
// willing to would abort its own rounds.
func TestConfig_BudgetsFitTheNodes(t *testing.T) {
	for _, timeouts := range []coordinator.Timeouts{{Prepare: round.SilenceBudget}, {Cut: time.Hour}} {
		cfg := coordinator.Config{Timeouts: timeouts}
		if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), "gives up the round") {
			t.Errorf("%+v: got %v, want an error about the silence budget", timeouts, err)
		}
	}
}
