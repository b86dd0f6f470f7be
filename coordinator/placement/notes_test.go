package placement_test

import (
	"fmt"
	"strings"
	"testing"

	"fermata/coordinator/placement"
	"fermata/coordinator/spec"
)

func TestPlan_AntiAffinityAndNotes(t *testing.T) {
	for _, c := range []struct {
		free     []uint64 // of each node; the guests need 30 and 20
		policy   spec.Policy
		affinity spec.AntiAffinity
		want     string // nodes of the guests, and the beginning of the notes or the error
	}{
		{[]uint64{100, 100}, spec.Pack, "", "n0 n0 []"},
		{[]uint64{100, 100}, spec.Pack, spec.Required, "n0 n1 []"},
		{[]uint64{100, 20}, spec.Pack, spec.Preferred, "n0 n1 []"},
		{[]uint64{100, 10}, spec.Spread, spec.Preferred, "n0 n0 [anti-affinity could not be kept: guests a, b share node n0]"},
		{[]uint64{100, 10}, spec.Spread, spec.Required, "each guest needs a node of its own"},
		{[]uint64{100, 10}, spec.Spread, "", "n0 n0 [spread could not be kept: node n1"},
		{[]uint64{100, 100}, spec.Spread, "", "n0 n1 []"},
		{[]uint64{100}, spec.Spread, "", "n0 n0 []"},
	} {
		var nodes []placement.Node
		for i, free := range c.free {
			nodes = append(nodes, placement.Node{Name: fmt.Sprint("n", i), MemoryFree: free, CPUs: 4})
		}
		guests := []placement.Guest{{Name: "a", Memory: 30, VCPUs: 1}, {Name: "b", Memory: 20, VCPUs: 1}}
		r := placement.Restrictions{AntiAffinity: c.affinity}
		plan, err := placement.Plan(nodes, guests, c.policy, r)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%s %s %v", plan[0].Node, plan[1].Node, placement.Notes(plan, nodes, guests, c.policy, r))
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%v, %s, anti-affinity %q: %s, want %s", c.free, c.policy, c.affinity, got, c.want)
		}
	}
}
