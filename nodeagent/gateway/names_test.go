package gateway

import (
	"fmt"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/outside"
	"fermata/protocol/subnet"
	"fermata/protocol/wait/waittest"
)

// aliased returns the network 10.N.0.0/16, as an agent gets it. Each card is the name of a guest, and its aliases.
func aliased(t *testing.T, n int, cards ...[]string) subnet.Network {
	t.Helper()
	g := &api.Gateway{Subnet: fmt.Sprintf("10.%d.0.0/16", n), Outside: api.OutsideOf(outside.Drop)}
	for i, names := range cards {
		g.Hosts = append(g.Hosts, &api.GatewayHost{
			Guest: names[0], Aliases: names[1:],
			Mac: fmt.Sprintf("52:54:00:00:00:%02x", i), Address: fmt.Sprintf("10.%d.0.%d", n, 10+i),
		})
	}
	network, err := networkOf(g)
	must(t, err)
	return network
}

func TestDNS_KnowsTheAliasesOnSharedNetworks(t *testing.T) {
	r := newRig(t, Config{
		Network: aliased(t, 1, []string{"g1", "g1"}, []string{"web", "My_DB.example.org"}, []string{"g3", "web"}),
		Others: []subnet.Network{
			aliased(t, 2, []string{"g1"}, []string{"g4", "shared"}), aliased(t, 3, []string{"g3", "hidden"}),
		},
	}, nil)
	r.wantAnswers(map[string]string{
		"my_db.Example.org A":       "10.1.0.11",
		"my_db.example.org AAAA":    "NOERROR",
		"shared.fermata.internal A": "10.2.0.11",
		"g1 A":                      "10.1.0.10",
		"hidden A":                  "NXDOMAIN",
	})
	conn := r.dialDNS("udp")
	for _, order := range []string{"10.1.0.11, 10.1.0.12", "10.1.0.12, 10.1.0.11"} {
		waittest.Until(t, patience, order, func() bool { return summary(ask(t, conn, question("web A"))) == order })
	}
}

func TestGateway_LeavesTheAddressOfTheForwarderToACard(t *testing.T) {
	n := network("10.77.0.0/16", false, "g1")
	n.Hosts[0].Address = subnet.Forwarder(n.Prefix)
	g, err := New(Config{Network: n})
	if must(t, err); g.owns(n.Hosts[0].Address) {
		t.Error("the gateway would answer ARP for the card")
	}
}
