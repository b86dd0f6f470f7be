package assign_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"fermata/coordinator/assign"
	"fermata/coordinator/inventory"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

const (
	v2 = "cx16 lahf-lm popcnt pni sse4.1 sse4.2 ssse3 vme"
	v3 = v2 + " avx avx2 bmi1 bmi2 f16c fma abm movbe xsave"
	v4 = " avx512f avx512bw avx512cd avx512dq avx512vl"

	rome  = v3 + " clwb"
	milan = rome + " pku"
)

// processor returns one with these features, and a QEMU that knows no model newer than Milan.
func processor(accel, features string) *api.Processor {
	p := &api.Processor{Accel: accel, Features: strings.Fields(features)}
	for _, m := range [][2]string{{"EPYC-Milan-v1", milan}, {"EPYC-Rome-v1", rome}, {"EPYC-v1", v3}, {"Nehalem-v1", v2}} {
		lacks := slices.DeleteFunc(strings.Fields(m[1]), func(f string) bool { return slices.Contains(p.Features, f) })
		p.AddModel(m[0], strings.Fields(m[1]), lacks)
	}
	return p
}

// node returns a live node. It has KVM unless features is empty.
func node(name, features string, machines ...string) *api.NodeInfo {
	if machines == nil {
		machines = []string{"pc-q35-7.2"}
	}
	n := &api.NodeInfo{
		Name: name, Alive: true, Kvm: features != "", Cpus: 8, MemoryFreeBytes: 4 << 40, Features: api.Features(),
		QemuSupport: &api.QEMUSupport{
			MachineTypes: machines, Processors: []*api.Processor{processor("tcg", v3)},
			CpuModels: []string{"qemu64", "EPYC-Milan-v1", "EPYC-Rome-v1", "EPYC-v1", "Nehalem-v1"},
		},
	}
	if n.Kvm {
		p := processor("kvm", features)
		p.PhysBits, p.TscHz = 43, 2e9+uint64(len(p.Features))
		n.QemuSupport.Processors = append(n.QemuSupport.Processors, p)
	}
	return n
}

// older returns n as an agent reports it that knows nothing about processors.
func older(n *api.NodeInfo) *api.NodeInfo {
	n.QemuSupport.Processors = nil
	return n
}

// twoGuests returns a cluster whose guests have these keys.
func twoGuests(t *testing.T, keys string) *spec.Spec {
	t.Helper()
	s, _, err := spec.Sent(fmt.Appendf(nil,
		"{name: c, defaults: {memory: 1GiB, kernel: /k}, guests: [{prefix: g, count: 2, %s}]}", keys))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

type nodes = []*api.NodeInfo

func TestSettle_CPU(t *testing.T) {
	dead := node("b", v2)
	dead.Alive = false
	for _, c := range []struct {
		name, keys string
		nodes      nodes
		want       string
	}{
		{"the oldest node decides", "", nodes{node("a", milan), node("b", rome+" aes")}, "EPYC-Rome-v1"},
		{"a dead node does not", "", nodes{node("a", milan), dead}, "EPYC-Milan-v1"},
		{"nor one without KVM", "", nodes{node("a", milan), node("b", "")}, "EPYC-Milan-v1"},
		{"nor another than the guest's", "node: a", nodes{node("a", milan), node("b", v2)}, "EPYC-Milan-v1"},
		{"no KVM", "", nodes{node("a", "")}, "Nehalem-v1"},
		{"TCG", "accel: tcg", nodes{node("a", milan)}, "Nehalem-v1"},
		{"an older agent", "", nodes{node("a", milan), older(node("b", milan))}, "Nehalem-v1"},
		{"no report", "", nodes{{Name: "a", Alive: true}}, "qemu64"},
		{"no model is whole", "", nodes{node("a", strings.Replace(rome, "vme", "", 1))}, "EPYC-Rome-v1,-vme"},
		{
			"newer than QEMU", "", nodes{node("a", milan+v4)},
			"EPYC-Milan-v1,+avx512bw,+avx512cd,+avx512dq,+avx512f,+avx512vl",
		},
		{"host", "cpu: host", nodes{node("a", milan+" aes gfni"), node("b", rome+" aes")}, "EPYC-Rome-v1,+aes"},
		{"host with flags", `cpu: "host,-aes"`, nodes{node("a", rome+" aes")}, "EPYC-Rome-v1,-aes"},
		{
			"invtsc", `cpu: "EPYC-v1,+invtsc"`, nodes{node("a", milan), node("b", rome)},
			"EPYC-v1,+invtsc,tsc-frequency=2000000018",
		},
		{"the most for 40 bits", "cpu: qemu64, memory: 978GiB", nodes{node("a", "")}, "qemu64"},
		{"past AMD's hole", "cpu: qemu64, memory: 980GiB", nodes{node("a", "")}, "qemu64,-host-phys-bits,phys-bits=41"},
		{"behind it", "memory: 1TiB", nodes{node("a", rome)}, "EPYC-Rome-v1,-host-phys-bits,phys-bits=42"},
	} {
		s := twoGuests(t, c.keys)
		if err := assign.Settle(s, c.nodes, assign.Wishes{}); err != nil || s.Guests[1].CPU != c.want {
			t.Errorf("%s: cpu %s, %v, want %s", c.name, s.Guests[1].CPU, err, c.want)
		}
		canonical, err := s.Encode()
		if err == nil {
			s, err = spec.Stored("c", canonical)
		}
		if err != nil || assign.Unsettled(s) || s.Guests[1].CPU != c.want {
			t.Errorf("%s: stored as %s, %v", c.name, canonical, err)
		}
	}
}

func TestSettle_Refuses(t *testing.T) {
	for keys, n := range map[string]*api.NodeInfo{
		"cpu: host": older(node("a", milan)), `cpu: "qemu64,+invtsc"`: node("a", ""),
	} {
		if err := assign.Settle(twoGuests(t, keys), nodes{n}, assign.Wishes{}); fault.ClassOf(err) != fault.Mismatch {
			t.Errorf("%s: %v, want a mismatch", keys, err)
		}
	}
}

func TestSettle_Machine(t *testing.T) {
	for want, lists := range map[string][]string{
		"pc-q35-10.0":       {"pc-q35-9.2 pc-q35-10.0 pc-i440fx-10.1"},
		"pc-q35-7.2":        {"pc-q35-7.2 pc-q35-10.0", "pc-q35-2.12 pc-q35-7.2"},
		"pc-q35-rhel9.6.0":  {"pc-i440fx-rhel7.6.0 pc-q35-rhel8.6.0 pc-q35-rhel9.6.0"},
		"pc-q35-rhel10.0.0": {"pc-q35-rhel10.0.0 pc-q35-rhel9.6.0"},
		"pc-q35-8.2":        {"pc-q35-8.2 pc-q35-noble pc-q35-noble-hpb"},
	} {
		var all nodes
		for i, list := range lists {
			all = append(all, node(fmt.Sprint("n", i), "", strings.Fields(list)...))
		}
		s := twoGuests(t, "")
		if err := assign.Settle(s, all, assign.Wishes{}); err != nil || s.Guests[0].Machine != want {
			t.Errorf("%v: machine %s, %v, want %s", lists, s.Guests[0].Machine, err, want)
		}
	}
}

// place returns the nodes of both guests and the notes, or the error.
func place(s *spec.Spec, all ...*api.NodeInfo) string {
	seen := inventory.Registered(all)
	for _, v := range seen {
		v.Answered = true
	}
	l, err := assign.Guests(s, seen, assign.Wishes{})
	if err != nil {
		return err.Error()
	}
	return strings.Join(slices.Sorted(slices.Values([]string{l.Where["g1"], l.Where["g2"]})), " ") + fmt.Sprint(l.Notes)
}

func TestGuests_KnowsProcessors(t *testing.T) {
	for _, c := range []struct {
		keys  string
		nodes nodes
		want  string
	}{
		{"accel: auto", nodes{node("a", ""), node("b", rome)}, "b b[]"},
		{"accel: tcg", nodes{node("a", ""), node("b", rome)}, "a b[]"},
		{"accel: auto", nodes{older(node("a", rome)), node("b", rome)}, "a b[]"},
		{"memory: 3TiB", nodes{node("a", ""), node("b", rome)}, "is on node a, which has no KVM"},
		{"accel: kvm", nodes{older(node("a", "")), node("b", rome)}, "b b[]"},
		{"accel: kvm", nodes{node("a", "")}, "it needs KVM, which node a does not have"},
		{"cpu: EPYC-Milan-v1", nodes{node("a", rome), node("b", milan)}, "b b[]"},
		{`cpu: "EPYC-v1,+pku"`, nodes{node("a", rome), node("b", milan), older(node("c", milan))}, "b b[]"},
		{`cpu: "EPYC-v1,phys-bits=44"`, nodes{node("a", rome)}, "addresses of 44 bits, but those of node a have 43"},
	} {
		if got := place(twoGuests(t, c.keys), c.nodes...); !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", c.keys, got, c.want)
		}
	}
}

func TestFollowImages(t *testing.T) {
	s := twoGuests(t, "accel: auto")
	assign.FollowImages(s, map[string]*api.GuestImage{
		"g1": {Machine: []byte(`{"accel": "kvm"}`)}, "g2": {Machine: []byte(`{"accel": "tcg"}`)},
	})
	want := "guest g1: it needs KVM, which node a does not have"
	if got := place(s, node("a", "")); !strings.HasSuffix(got, want) || s.Guests[1].Accel != "tcg" {
		t.Errorf("%s, g2 under %s, want %s, g2 under tcg", got, s.Guests[1].Accel, want)
	}
}
