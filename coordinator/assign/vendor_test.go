package assign_test

import (
	"maps"
	"strings"
	"testing"

	"fermata/coordinator/assign"
	"fermata/coordinator/inventory"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

const (
	intel = "GenuineIntel"
	amd   = "AuthenticAMD"
)

func TestSavedVendors(t *testing.T) {
	got := assign.SavedVendors(map[string]*api.GuestImage{
		"new":     {Machine: []byte(`{"accel":"kvm","cpu_vendor":"AuthenticAMD"}`)},
		"old":     {Machine: []byte(`{"accel":"kvm"}`)},
		"damaged": {Machine: []byte(`{`)},
		"off":     {PoweredOff: true},
	})
	if want := map[string]string{"new": amd}; !maps.Equal(got, want) {
		t.Errorf("vendors %v, want %v", got, want)
	}
}

func TestGuests_Vendors(t *testing.T) {
	of := func(name, vendor string, gib uint64) *api.NodeInfo {
		n := node(name, rome)
		n.CpuVendor, n.MemoryFreeBytes = vendor, gib<<30
		return n
	}
	withoutKVM, cordoned, noRepository := node("a", ""), of("a", intel, 2), of("a", intel, 2)
	withoutKVM.CpuVendor, cordoned.Cordon, noRepository.RepositoryProblem = intel, "fan", "not mounted"
	both := map[string]string{"g1": intel, "g2": intel}
	const differs = "was saved on a processor of vendor GenuineIntel, but node b has AuthenticAMD"
	for _, c := range []struct {
		name   string
		nodes  nodes
		saved  map[string]string
		insist bool
		on     map[string]string
		where  string // nodes of g1 and g2
		class  fault.Class
		text   string // in the error or the notes; empty: there are none
	}{
		{name: "none recorded", nodes: nodes{of("b", amd, 2)}, where: "bb"},
		{name: "the same", nodes: nodes{of("a", intel, 2), of("b", amd, 9)}, saved: both, where: "aa"},
		{
			name: "each its own", nodes: nodes{of("a", intel, 2), of("b", amd, 2)},
			saved: map[string]string{"g1": amd, "g2": intel}, where: "ba",
		},
		{name: "the same with a drawback", nodes: nodes{noRepository, of("b", amd, 2)}, saved: both, where: "aa"},
		{
			name: "only another", nodes: nodes{of("b", amd, 2)}, saved: both,
			class: fault.Mismatch, text: "g1 " + differs + ", and no other can take it (likewise for 1 other guest)",
		},
		{name: "cordoned", nodes: nodes{cordoned, of("b", amd, 2)}, saved: both, class: fault.Mismatch, text: differs},
		{name: "no KVM", nodes: nodes{withoutKVM, of("b", amd, 2)}, saved: both, class: fault.Mismatch, text: differs},
		{
			name: "bound to another", nodes: nodes{of("a", intel, 2), of("b", amd, 2)}, saved: both,
			on: map[string]string{"g2": "b"}, class: fault.Mismatch, text: "g2 " + differs,
		},
		{
			name: "no room", nodes: nodes{of("a", intel, 1), of("b", amd, 2)}, saved: both,
			class: fault.NoSpace, text: differs,
		},
		{name: "known before unknown", nodes: nodes{of("a", intel, 2), of("b", "", 9)}, saved: both, where: "aa"},
		{
			name: "unknown before another", nodes: nodes{of("a", "", 2), of("b", amd, 9)}, saved: both, insist: true,
			where: "aa", text: "node a does not report its own",
		},
		{name: "unknown", nodes: nodes{of("a", "", 2)}, saved: both, where: "aa", text: "does not report its own"},
		{name: "no need", nodes: nodes{of("a", intel, 2), of("b", amd, 9)}, saved: both, insist: true, where: "aa"},
		{name: "insisted", nodes: nodes{of("b", amd, 2)}, saved: both, insist: true, where: "bb", text: differs},
		{
			name: "insisted without room", nodes: nodes{of("a", intel, 0), of("b", amd, 2)}, saved: both, insist: true,
			where: "bb", text: differs,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			var seen inventory.Nodes
			for _, n := range c.nodes {
				seen = append(seen, &inventory.Node{Info: n, Alive: true, Answered: true})
			}
			wishes := assign.Wishes{On: c.on, Vendors: assign.Vendors{Saved: c.saved, Any: c.insist}}
			l, err := assign.Guests(twoGuests(t, "accel: kvm, cpu: EPYC-v1"), seen, wishes)
			said := strings.Join(l.Notes, "\n")
			if err != nil {
				said = err.Error()
			}
			where := l.Where["g1"] + l.Where["g2"]
			if where != c.where || fault.ClassOf(err) != c.class || !strings.Contains(said, c.text) ||
				c.text == "" && said != "" {
				t.Errorf("on %q (%v): %s\nwant %q (%v): %s", where, fault.ClassOf(err), said, c.where, c.class, c.text)
			}
			if err != nil && !strings.Contains(fault.HintOf(err), "--any-cpu-vendor") {
				t.Errorf("the hint %q does not name the flag", fault.HintOf(err))
			}
		})
	}
}
