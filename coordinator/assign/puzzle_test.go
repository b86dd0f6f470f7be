package assign_test

import (
	"fmt"
	"strings"
	"testing"

	"fermata/coordinator/assign"
	"fermata/coordinator/inventory"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

func TestGuests_AvoidsNodesWithoutTheRepository(t *testing.T) {
	lost := func(n *api.NodeInfo) *api.NodeInfo {
		n.RepositoryProblem = "not mounted"
		return n
	}
	for _, c := range []struct {
		keys  string
		nodes nodes
		want  string
	}{
		{"vcpus: 1", nodes{lost(node("a", rome)), node("b", rome)}, "b b[]"},
		{"vcpus: 1", nodes{lost(node("a", rome)), lost(node("b", rome))}, "a b[]"},
		{"vcpus: 1", nodes{lost(node("a", "")), lost(node("b", ""))}, "a b[]"},
		{"node: a", nodes{lost(node("a", rome)), node("b", rome)}, "a a[]"},
		{"memory: 3TiB", nodes{lost(node("a", rome)), node("b", rome)}, "node a, which cannot use the repository"},
		{"memory: 3TiB, cpu: EPYC-Milan-v1", nodes{lost(node("a", milan)), node("b", milan), node("c", rome)}, "b c["},
	} {
		if got := place(twoGuests(t, c.keys), c.nodes...); !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", c.keys, got, c.want)
		}
	}
}

// networked returns two guests on a network with these keys.
func networked(t *testing.T, keys string) *spec.Spec {
	t.Helper()
	s, _, err := spec.Sent(fmt.Appendf(nil, "{name: c, networks: [{name: lan, %s}], "+
		"guests: [{prefix: g, count: 2, memory: 1GiB, kernel: /k, nics: [{network: lan}]}]}", keys))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func offering(name string, bridges ...string) *api.NodeInfo {
	n := node(name, rome)
	n.Bridges = bridges
	return n
}

func TestGuests_FindsBridges(t *testing.T) {
	all := nodes{offering("a"), offering("b"), offering("c", "office")}
	for keys, want := range map[string]string{
		"bridge: office": "c c[]",
		"uplink: office": "a c[]",
		"bridge: san":    "needs bridge san for network lan, which node a does not offer",
		"uplink: san":    "which no node of the cluster offers",
	} {
		if got := place(networked(t, keys), all...); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", keys, got, want)
		}
	}
}

func TestGuests_MovesARefusedUplink(t *testing.T) {
	seen := inventory.Registered(nodes{offering("a", "office"), offering("b", "office")})
	for _, v := range seen {
		v.Answered = true
	}
	s := networked(t, "uplink: office")
	w := assign.Wishes{On: map[string]string{"g1": "a", "g2": "b"}, Refused: assign.Refusals{}}
	for _, want := range []int{0, 1} {
		l, err := assign.Guests(s, seen, w)
		if err != nil || len(l.Parts[want].Uplinks) != 1 || w.Refused.Covers(l.Parts[0]) {
			t.Fatalf("%v, %v; want the uplink in part %d", l.Parts, err, want)
		}
		w.Refused.Add(l.Parts[want])
	}
}
