package assign_test

import (
	"fmt"
	"strings"
	"testing"

	"fermata/coordinator/assign"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

func tunnelling(name string, port, mtu uint32) *api.NodeInfo {
	n := node(name, rome)
	n.KernelNetwork = &api.KernelNetwork{Address: fmt.Sprint("192.0.2.", n.Name[0]), Port: port, Mtu: mtu}
	return n
}

func TestGuests_FindsTheKernelsNetwork(t *testing.T) {
	plain, narrow, odd := offering("a"), tunnelling("b", 4789, 1450), tunnelling("c", 8472, 8950)
	d, e, full := tunnelling("d", 4789, 8950), tunnelling("e", 4789, 8950), tunnelling("f", 4789, 8950)
	full.MemoryFreeBytes = 1 << 30
	s := networked(t, "transport: kernel, mtu: 8000")
	for want, all := range map[string]nodes{
		"d e[]":                                {plain, narrow, odd, d, e},
		"c c[]":                                {plain, narrow, odd},
		"node a has no working kernel_network": {plain},
		"node b carries an MTU of at most 1450, not 8000":   {narrow},
		"(network lan has the transport kernel, but node a": {plain, full},
	} {
		if got := place(s, all...); !strings.Contains(got, want) {
			t.Errorf("%s, want %s", got, want)
		}
	}
	l, err := assign.Guests(s, answering(odd, d, e), assign.Wishes{On: map[string]string{"g1": "c"}})
	if err != nil || l.Where["g2"] != "c" {
		t.Errorf("%v, %v; want both guests on the node with the port of the bound one", l.Where, err)
	}
	_, err = assign.Guests(s, answering(odd, d), assign.Wishes{On: map[string]string{"g1": "c", "g2": "d"}})
	if !strings.Contains(fmt.Sprint(err), "node d has port 4789, and that of node c has 8472") {
		t.Errorf("two ports: %v", err)
	}
	e.KernelNetwork.Address = d.KernelNetwork.Address
	_, err = assign.Guests(s, answering(d, e), assign.Wishes{On: map[string]string{"g1": "d", "g2": "e"}})
	if !strings.Contains(fmt.Sprint(err), "node e has the address 192.0.2.100, like that of node d") {
		t.Errorf("one address: %v", err)
	}
}

func TestSettleTransports(t *testing.T) {
	wide, narrow, plain := tunnelling("a", 4789, 8950), tunnelling("b", 4789, 1450), offering("c")
	job := &api.Job{Id: "7", Uid: 1000, Attempt: 1}
	wide.Jobs = []*api.Job{job}
	anywhere, bound := assign.Wishes{}, assign.Wishes{On: map[string]string{"g1": "a", "g2": "a"}}
	for _, c := range []struct {
		keys       string
		all        nodes
		wishes     assign.Wishes
		want, note string
	}{
		{"transport: switch", nodes{wide}, anywhere, "switch 32000 0", ""},
		{"transport: kernel", nodes{wide, plain}, anywhere, "kernel 8950 0", ""},
		{"transport: kernel, mtu: 1400", nodes{wide}, anywhere, "kernel 1400 0", ""},
		{"transport: auto, queues: 4", nodes{wide, narrow}, anywhere, "kernel 1450 4", ""},
		{"transport: auto, queues: 4", nodes{plain}, anywhere, "switch 32000 0", ""},
		{"transport: auto", nodes{wide, plain}, anywhere, "switch 32000 0", "node c has no"},
		{"transport: auto", nodes{wide, plain}, assign.Wishes{Job: job}, "switch 32000 0", "node c has no"},
		{"transport: auto", nodes{wide, narrow}, assign.Wishes{Job: job}, "kernel 1450 0", ""},
		{"transport: auto", nodes{wide, plain}, bound, "switch 32000 0", "node c has no"},
		{"transport: auto, uplink: office", nodes{narrow}, anywhere, "switch 1500 0", "at most 1450"},
		{"transport: auto", nodes{wide, tunnelling("d", 1, 8950)}, anywhere, "switch 32000 0", "node d has port 1"},
	} {
		s := networked(t, c.keys)
		_, notes := assign.SettleTransports(s, c.all, c.wishes)
		s.WidenNetworks()
		n, note := s.Networks[0], strings.Join(notes, "\n")
		got := fmt.Sprintf("%s %d %d", n.Transport, n.MTU, n.Queues)
		if got != c.want || !strings.Contains(note, c.note) || c.note == "" && note != "" {
			t.Errorf("%s: %s %q, want %s %q", c.keys, got, note, c.want, c.note)
		}
		if changed, _ := assign.SettleTransports(s, nodes{wide}, anywhere); changed {
			t.Errorf("%s: a second start has changed it to %+v", c.keys, s.Networks[0])
		}
	}

	pinned := networked(t, "transport: auto")
	pinned.Guests[0].Node, pinned.Guests[1].Node = "a", "c"
	if assign.SettleTransports(pinned, nodes{wide, plain}, bound); pinned.Networks[0].Transport != spec.TransportKernel {
		t.Errorf("guests that stay on their node have the transport %s", pinned.Networks[0].Transport)
	}

	alone := networked(t, "transport: auto")
	alone.Guests = alone.Guests[:1]
	if assign.SettleTransports(alone, nodes{wide}, anywhere); alone.Networks[0].Transport != spec.TransportSwitch {
		t.Errorf("a single card has the transport %s", alone.Networks[0].Transport)
	}
}
