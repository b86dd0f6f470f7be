package injections

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"fermata/protocol/api"
)

func TestSplit_StrikesTheHostAtTheNodesOfItsPeers(t *testing.T) {
	l := layout{nodes: map[string]string{}, gateways: map[string]bool{"lan": true}}
	add := func(guest, network string) {
		l.nodes[guest] = strings.ToUpper(guest)
		card := &api.NICSpec{Network: network, Mac: "02:00:00:00:00:01"}
		l.guests = append(l.guests, &api.GuestSpec{Name: guest, Nics: []*api.NICSpec{card}})
	}
	check := func(f *api.Fault, want string) {
		parts, err := l.split(f)
		got := ""
		for _, node := range slices.Sorted(maps.Keys(parts)) {
			got += fmt.Sprintf("%s:%t:%d ", node, parts[node].GetHost(), len(parts[node].GetLinks()))
		}
		if err == nil && got != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%v: %q, %v; want %q", f, got, err, want)
		}
	}
	a, host := []string{"a"}, []string{"host"}
	add("a", "lan")
	add("b", "closed")
	check(&api.Fault{Kind: "partition", Guests: a, To: host}, "A:true:2 ")
	check(&api.Fault{Kind: "partition", Guests: host}, "A:true:2 B:true:2 ")
	check(&api.Fault{Kind: "partition", Guests: a}, "A:false:1 B:false:1 ")
	check(&api.Fault{Kind: "drop", Guests: a, To: host, OneWay: true}, "A:true:0 ")
	check(&api.Fault{Kind: "drop", Guests: host, Network: "lan"}, "A:true:0 ")
	check(&api.Fault{Kind: "drop", Guests: host, To: []string{"b"}}, "has a gateway")
	check(&api.Fault{Kind: "drop", Guests: host, Protocol: "arp"}, "carry no arp")
	check(&api.Fault{Kind: "pause", Guests: host}, "has no guest")
	add("host", "lan")
	check(&api.Fault{Kind: "partition", Guests: a, To: host}, "A:false:1 HOST:false:1 ")
}
