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
		{"memory: 3TiB", nodes{lost(node("a", rome)), node("b", rome), node("c", "")}, "a b["},
		{"memory: 3TiB", nodes{lost(node("a", "")), node("b", rome), node("c", "")}, "b c["},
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

func answering(all ...*api.NodeInfo) inventory.Nodes {
	seen := inventory.Registered(all)
	for _, v := range seen {
		v.Answered = true
	}
	return seen
}

func TestGuests_MovesARefusedUplink(t *testing.T) {
	seen := answering(offering("a", "office"), offering("b", "office"))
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

// placeAgain returns the layout after a node has refused its part of the first one.
func placeAgain(t *testing.T, s *spec.Spec, seen inventory.Nodes, node string) (first, second assign.Layout) {
	t.Helper()
	w := assign.Wishes{Refused: assign.Refusals{}}
	first, err := assign.Guests(s, seen, w)
	for _, part := range first.Parts {
		if part.Node.Name == node {
			w.Refused.Add(part)
		}
	}
	if err == nil {
		second, err = assign.Guests(s, seen, w)
	}
	if err != nil || len(w.Refused) == 0 {
		t.Fatalf("%v, %v; want a guest on %s", first.Where, err, node)
	}
	return first, second
}

func TestGuests_MovesOnlyTheGuestWithAPort(t *testing.T) {
	s, _, err := spec.Sent([]byte("{name: c, " +
		"networks: [{name: lan, outside: allow, gateway: {forward: [{guest: g1, port: 80, listen: 8080}]}}], " +
		"guests: [{prefix: g, count: 3, memory: 1GiB, kernel: /k, nics: [{network: lan}]}]}"))
	if err != nil {
		t.Fatal(err)
	}
	large, small := node("a", rome), node("b", rome)
	large.MemoryFreeBytes, small.MemoryFreeBytes = 7<<29, 3<<29
	first, second := placeAgain(t, s, answering(large, small), "a")
	if first.Where["g1"] != "a" || second.Where["g1"] != "b" {
		t.Errorf("%v, then %v; want g1 to move from a to b", first.Where, second.Where)
	}
}

func TestGuests_NamesDrawbacksAfterARefusal(t *testing.T) {
	for want, others := range map[string]nodes{
		"node b, which has no KVM":                  {node("b", "")},
		"node c, which lacks the CPU features pku;": {node("b", ""), node("c", rome)},
	} {
		seen := answering(append(nodes{node("a", milan)}, others...)...)
		_, l := placeAgain(t, twoGuests(t, "cpu: EPYC-Milan-v1"), seen, "a")
		if len(l.Notes) != 2 || !strings.Contains(l.Notes[0], want) || !strings.Contains(l.Notes[1], want) {
			t.Errorf("notes %q, want %q for both guests", l.Notes, want)
		}
	}
}
