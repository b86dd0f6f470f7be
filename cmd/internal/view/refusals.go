package view

import (
	"io"
	"maps"
	"slices"

	"fermata/cmd/internal/render"
)

// writeRefusals writes what gateways have refused the cards of guests, if there is anything.
func writeRefusals(w io.Writer, guests []Guest) error {
	rows, empty := render.NewRows("GUEST", "NIC", "REFUSED BY GATEWAY", "REASON"), true
	for _, g := range guests {
		for _, n := range g.NICs {
			for _, reason := range slices.Sorted(maps.Keys(n.Refusals)) {
				if count := n.Refusals[reason]; count > 0 {
					rows.Add(g.Name, n.Name, count, reason)
					empty = false
				}
			}
		}
	}
	if empty {
		return nil
	}
	return section(w, rows)
}
