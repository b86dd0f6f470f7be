package trials

import (
	"os/exec"
	"strconv"
	"strings"
)

// wantHeadersOnTAPs checks that the TAP devices of both nodes carry virtio-net headers.
func (r *rig) wantHeadersOnTAPs() {
	r.Helper()
	for _, node := range []string{"n1", "n2"} {
		agent, err := r.AgentPID(node)
		if err != nil {
			r.Fatal(err)
		}
		list := exec.Command("nsenter", "--net", "--target", strconv.Itoa(agent), "ip", "-details", "link")
		said, err := list.CombinedOutput()
		if err != nil || !strings.Contains(string(said), "vnet_hdr on") {
			r.Errorf("TAP devices of node %s: %s, %v; want one with vnet_hdr", node, said, err)
		}
	}
}
