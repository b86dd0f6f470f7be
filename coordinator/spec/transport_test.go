package spec_test

import (
	"fmt"
	"strings"
	"testing"

	"fermata/coordinator/spec"
)

func TestTransport(t *testing.T) {
	for keys, want := range map[string]string{
		"transport: switch":              "name: lan guests:", // as earlier versions encode it
		"transport: kernel, queues: 1":   "name: lan transport: kernel guests:",
		"transport: auto, queues: 16":    "name: lan transport: auto queues: 16 guests:",
		"transport: vxlan":               "networks[0].transport",
		"transport: kernel, queues: 17":  "networks[0].queues",
		"transport: kernel, queues: 0":   "networks[0].queues",
		"queues: 2":                      "needs the transport kernel or auto",
		"transport: kernel, bridge: san": "a transport or be a bridge, not both",
	} {
		s, _, err := spec.Sent(fmt.Appendf(nil,
			"{name: c, networks: [{name: lan, %s}], guests: [{name: g, memory: 1GiB, kernel: /k}]}", keys))
		var canonical []byte
		if err == nil {
			canonical, err = s.Encode()
		}
		if got := strings.Join(strings.Fields(fmt.Sprint(string(canonical), err)), " "); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", keys, got, want)
		}
	}
}
