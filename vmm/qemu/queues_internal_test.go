package qemu

import (
	"strings"
	"testing"
)

func TestOnlyTCPOffloads_NamesThoseThatTheMachineTypeHas(t *testing.T) {
	for machine, want := range map[string][2]bool{ // segmentation of UDP, tunnels
		"pc-q35-7.2": {}, "pc-q35-8.2": {true}, "pc-q35-10.2": {true, true},
		"pc-q35-rhel8.6.0": {}, "pc-q35-rhel9.2.0": {}, "pc-q35-rhel9.4.0": {true}, "pc-q35-rhel10.2.0": {true},
	} {
		off := Config{Machine: machine}.onlyTCPOffloads()
		if got := [2]bool{strings.Contains(off, "host_uso"), strings.Contains(off, "host_tunnel")}; got != want {
			t.Errorf("%s turns off %s", machine, off)
		}
	}
}
