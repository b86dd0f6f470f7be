package spec_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp/cmpopts"

	"fermata/coordinator/spec"
)

// addresses lets cmp compare cards.
var addresses = cmpopts.EquateComparable(netip.Addr{})

// withCards returns a cluster with a guest for each card.
func withCards(gateway string, cards ...string) (*spec.Spec, error) {
	text := "name: sim\nnetworks: [{name: lan, outside: allow, gateway: " + gateway + "}]\nguests:\n"
	for i, card := range cards {
		text += fmt.Sprintf("- {name: g%d, memory: 16MiB, kernel: /k, nics: [{network: lan, %s}]}\n", i+1, card)
	}
	return spec.Decode("sim.yaml", []byte(text))
}

func TestCard_KeepsAliasesAndAddressInAStoredBranch(t *testing.T) {
	s, err := withCards("{nat: auto}", "aliases: [My_db.example, 'null', my_DB.example]", "address: 10.77.0.10", "",
		"address: 10.77.0.12", "address: 10.77.0.2")
	if err == nil {
		s, err = s.Branch("trial")
	}
	if err != nil {
		t.Fatal(err)
	}
	stored, err := s.Encode()
	if err != nil {
		t.Fatal(err)
	}
	got, gateway := "", decode(t, string(stored)).Gateways(func(string) bool { return true })[0]
	if !gateway.GetNat() || !gateway.GetNatIfOffered() {
		t.Errorf("nat: auto is lost in %v", gateway)
	}
	for _, h := range gateway.GetHosts() {
		got += fmt.Sprint(h.GetAddress(), h.GetAliases())
	}
	if want := "10.77.0.11[My_db.example null]10.77.0.10[]10.77.0.13[]10.77.0.12[]10.77.0.2[]"; got != want {
		t.Errorf("the cards are %s, want %s", got, want)
	}
}

func TestCard_Problems(t *testing.T) {
	for want, c := range map[string][]string{
		"aliases: network lan has no gateway": {"false", "aliases: [db]"},
		"address: network lan has no gateway": {"false", "address: 10.77.0.5"},
		"not a DNS name":                      {"true", "aliases: ['a b']"},
		"not an IPv4 address":                 {"true", "address: 'fd00::1'"},
		"not in 10.77.0.0/16":                 {"true", "address: 10.78.0.5"},
		"first or last":                       {"true", "address: 10.77.255.255"},
		"address of the gateway":              {"true", "address: 10.77.0.1"},
		"forwards ports":                      {"{forward: [{guest: g1, port: 1, listen: 2000}]}", "address: 10.77.0.2"},
		"of guest g1 already":                 {"true", "address: 10.77.0.5", "address: 10.77.0.5"},
		"room for 5 cards, but there are 6":   {"{subnet: 10.0.0.0/28}", "", "", "", "", "", "address: 10.0.0.14"},
	} {
		if _, err := withCards(c[0], c[1:]...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", c, err, want)
		}
	}
}
