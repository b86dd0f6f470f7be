package wire

import (
	"context"
	"net/netip"
	"time"

	"fermata/nodeagent/internal/gatewayctl"
)

// reportBudget is how long a gateway may take to report its counts. One that is stopped delays each look by that much.
const reportBudget = 250 * time.Millisecond

// refusalCounts has what the gateways have last reported, by cluster and network. It never changes once it is shared.
type refusalCounts map[string]map[string]gatewayctl.Report

// collectRefusals asks all gateways, so that the node's status never has to wait for one.
func (w *Wire) collectRefusals(ctx context.Context) {
	before, now := w.refusalCounts(), refusalCounts{}
	for _, c := range w.Host.Clusters() {
		rec := c.Record()
		now[c.Name] = map[string]gatewayctl.Report{}
		for _, n := range rec.Gateways {
			limited, cancel := context.WithTimeout(ctx, reportBudget)
			report, err := w.askGateway(limited, rec, n)
			cancel()
			if err != nil { // it is busy, or reviveGateways deals with it
				report = before[c.Name][n.Name]
			}
			now[c.Name][n.Name] = report
		}
	}
	w.refusals.Store(&now)
}

func (w *Wire) refusalCounts() refusalCounts {
	if counts := w.refusals.Load(); counts != nil {
		return *counts
	}
	return nil
}

// Refusals returns what its gateway has refused the card with an address, by reason, as of KeepGateways' latest look.
// It returns nil if there is nothing, or the gateway is too old to count.
func (w *Wire) Refusals(cluster, address string) map[string]uint64 {
	card, _ := netip.ParseAddr(address) // no report has an invalid one
	for _, report := range w.refusalCounts()[cluster] {
		if counts, has := report.Refusals[card]; has {
			return counts.ByReason()
		}
	}
	return nil
}
