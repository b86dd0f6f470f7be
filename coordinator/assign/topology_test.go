package assign_test

import (
	"strings"
	"testing"

	"fermata/protocol/api"
)

func TestGuests_KnowsLayouts(t *testing.T) {
	with := func(name string, change func(*api.NodeInfo)) *api.NodeInfo {
		n := node(name, rome)
		change(n)
		return n
	}
	plain := node("a", rome)
	old := with("b", func(n *api.NodeInfo) { n.Features = nil })
	huge := with("b", func(n *api.NodeInfo) { n.HugePageBytes = 1 << 30 })
	split := with("b", func(n *api.NodeInfo) { n.NumaNodes = 2 })
	busy := with("b", func(n *api.NodeInfo) {
		n.Guests = []*api.GuestStatus{{Cluster: "other", Vcpus: 4, PinnedCpus: []uint32{0, 1, 2, 3}}}
	})
	for _, c := range []struct {
		keys  string
		nodes nodes
		want  string
	}{
		{"sockets: 2", nodes{plain, old}, "a a["},
		{"pin: true", nodes{old}, "the agent of node b is too old"},
		{"huge_pages: true", nodes{plain, huge}, "b b["},
		{"huge_pages: true", nodes{plain}, "not on hugetlbfs"},
		{"numa_nodes: 2", nodes{huge}, "must be a multiple of 1024 MiB"},
		{"pin: true, vcpus: 5", nodes{split}, "raise numa_nodes"},
		{"pin: true, vcpus: 6, numa_nodes: 2", nodes{plain, split}, "a b["},
		{"pin: true, vcpus: 3", nodes{busy}, "guest g2 needs 3 processors to itself (pin), node b has 1 left"},
	} {
		if got := place(twoGuests(t, c.keys), c.nodes...); !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", c.keys, got, c.want)
		}
	}
}
