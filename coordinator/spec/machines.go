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
	differ := func(guest, what string, is, held any) {
		if is != held {
			differences = append(differences, fmt.Sprintf("guest %s: %s %v, in the checkpoint %v", guest, what, is, held))
		}
	}
	for _, is := range now.Guests {
		held, ok := was[is.Name]
		if !ok {
			differences = append(differences, fmt.Sprintf("guest %s: not in the checkpoint", is.Name))
			continue
		}
		delete(was, is.Name)
		if !is.takesMachine(held) {
			differ(is.Name, "machine", is.Machine, held.Machine)
		}
		if !is.takesCPU(held) {
			differ(is.Name, "cpu", is.CPU, held.CPU)
		}
		differ(is.Name, "memory", is.MemoryBytes, held.MemoryBytes)
		differ(is.Name, "vcpus", is.VCPUs, held.VCPUs)
		differ(is.Name, "topology", is.Topology, held.Topology)
		differ(is.Name, "disks", len(is.Disks), len(held.Disks))
		differ(is.Name, "guest agent", is.GuestAgent, held.GuestAgent)
		differ(is.Name, "guest tool", is.GuestTool, held.GuestTool)
		differ(is.Name, "watchdog device", is.WatchdogDevice, held.WatchdogDevice)
		differ(is.Name, "nics", len(is.NICs), len(held.NICs))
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
