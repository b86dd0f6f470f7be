package spec_test

import (
	"reflect"
	"strings"
	"testing"

	"fermata/coordinator/spec"
)

func withNetworks(networks string) (*spec.Spec, error) {
	return spec.Decode("sim.yaml", []byte("name: sim\nnetworks: ["+networks+"]\n"+
		"guests: [{name: 'g[1-6]', memory: 16MiB, kernel: /k, nics: [{network: lan}]}]"))
}

func TestGateway_AddressesFollowFromTheSpecification(t *testing.T) {
	s, err := withNetworks("{name: lan, outside: allow, gateway: {forward: [{guest: g2, port: 80, listen: 8080}]}}, " +
		"{name: unused, gateway: true}")
	if err != nil {
		t.Fatal(err)
	}
	canonical, err := s.Encode()
	if err != nil {
		t.Fatal(err)
	}
	if again, err := spec.Decode("again", canonical); err != nil || !reflect.DeepEqual(again.Networks, s.Networks) {
		t.Errorf("the canonical form differs: %v\n%s", err, canonical)
	}
	branch, err := s.Branch("trial")
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		of       *spec.Spec
		onNode   string
		forwards int
	}{"its node": {s, "g2", 1}, "another node": {s, "g1", 0}, "a branch": {branch, "g2", 0}} {
		all := c.of.Gateways(func(guest string) bool { return guest == c.onNode })
		if len(all) != 1 || all[0].Hosts[1].Address != "10.77.0.11" || len(all[0].Forwards) != c.forwards {
			t.Errorf("%s: %v", name, all)
		}
	}
	if !s.ReachesOutside() || branch.ReachesOutside() {
		t.Error("only the forwarded port should count as a way out")
	}
}

func TestGateway_Problems(t *testing.T) {
	const open = "{name: lan, outside: allow, gateway: {forward: ["
	for networks, want := range map[string]string{
		"{name: lan, gateway: {nat: true}}":                                     "need outside: allow",
		"{name: lan, gateway: true, uplink: office}":                            "bridge office",
		"{name: lan, gateway: 10.0.0.1}":                                        "true",
		"{name: lan, gateway: {subnet: 10.0.0.1/24}}":                           "write 10.0.0.0/24",
		"{name: lan, gateway: {subnet: 'fd00::/16'}}":                           "not an IPv4 subnet",
		"{name: lan, gateway: {subnet: 127.0.0.0/8}}":                           "reserved",
		"{name: lan, gateway: {subnet: 10.0.0.0/28}}":                           "room for 5 cards, but there are 6",
		"{name: lan, gateway: true}, {name: b, gateway: {subnet: 10.0.0.0/8}}":  "overlaps",
		open + "{guest: g9, port: 1, listen: 2000}]}}":                          "no guest g9",
		open + "{guest: g1, port: 1, listen: 80}]}}":                            "1024",
		open + "{guest: g1, port: 1}]}}":                                        "listen is missing",
		open + strings.Repeat("{guest: g1, port: 1, listen: 2000},", 2) + "]}}": "twice",
	} {
		if _, err := withNetworks(networks); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", networks, err, want)
		}
	}
}
