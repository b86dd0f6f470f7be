package main

import (
	"fmt"
	"path/filepath"
	"strings"

	"fermata/experiments/guests"
)

// guestMemory is the memory of each guest.
const guestMemory = "192MiB"

// clusterSpec returns the specification of a cluster whose guests are on one network and
// spread over the nodes.
func clusterSpec(app guests.Cluster, guestDir, transport string) []byte {
	var b strings.Builder
	fmt.Fprintf(&b, "name: %s\nnetworks:\n  - name: lan\n", clusterName)
	if transport != "" {
		fmt.Fprintf(&b, "    transport: %s\n", transport)
	}
	fmt.Fprintf(&b, "defaults:\n  accel: tcg\n  machine: pc-q35-7.2\n  cpu: qemu64\n  memory: %s\n  vcpus: 1\n", guestMemory)
	fmt.Fprintf(&b, "  kernel: %s\n  initrd: %s\n", filepath.Join(guestDir, "vmlinuz"), filepath.Join(guestDir, "initrd.img"))
	b.WriteString("placement:\n  policy: spread\nguests:\n")
	for i := 1; i <= app.Count; i++ {
		fmt.Fprintf(&b, "  - name: %s\n    cmdline: %q\n    nics:\n      - network: lan\n", guests.Name(i), app.Cmdline(i))
	}
	return []byte(b.String())
}

// swapped returns the value of --on that places each guest on the other node.
func swapped(placed []placement) string {
	other := map[string]string{"n1": "n2", "n2": "n1"}
	var words []string
	for _, p := range placed {
		words = append(words, p.Name+"="+other[p.Node])
	}
	return strings.Join(words, ",")
}
