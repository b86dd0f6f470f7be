package spec

import (
	"fmt"
	"strings"

	"fermata/protocol/fault"
)

// SameMachines refuses to restart a cluster whose specification now defines other machines
// than the checkpoint contains. These are two different clusters, and only the operator can
// say which one is meant. Everything else in the specification may differ; the checkpoint's
// version is used. The error has the class fault.Mismatch and lists every difference.
func SameMachines(now, then *Spec) error {
	was := make(map[string]Guest, len(then.Guests))
	for _, g := range then.Guests {
		was[g.Name] = g
	}
	var differences []string
	for _, is := range now.Guests {
		held, ok := was[is.Name]
		if !ok {
			differences = append(differences, fmt.Sprintf("guest %s: not in the checkpoint", is.Name))
			continue
		}
		delete(was, is.Name)
		for _, k := range guestTable {
			if k.machine == nil {
				continue
			}
			if how := k.machine(&is, &held); how != "" {
				differences = append(differences, fmt.Sprintf("guest %s: %s", is.Name, how))
			}
		}
	}
	for _, g := range then.Guests {
		if _, left := was[g.Name]; left {
			differences = append(differences, fmt.Sprintf("guest %s: only in the checkpoint", g.Name))
		}
	}
	if len(differences) == 0 {
		return nil
	}
	return fault.New(fault.Mismatch, "cluster %s is now specified with different machines: %s (to return to those of the checkpoint, delete the cluster first)",
		now.Name, strings.Join(differences, "; "))
}
