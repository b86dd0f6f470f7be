package spec_test

import (
	"fmt"
	"strings"
	"testing"

	"fermata/coordinator/spec"
)

func TestDecode_Topology(t *testing.T) {
	for keys, want := range map[string]string{
		"vcpus: 4, cores: 4":                             "4: one socket",
		"sockets: 2, cores: 8, threads: 2":               "32: sockets=2 cores=8 threads=2 numa_nodes=1",
		"vcpus: 16, numa_nodes: 2":                       "16: sockets=2 cores=8 threads=1 numa_nodes=2",
		"vcpus: 16, cores: 4":                            "16: sockets=4 cores=4 threads=1 numa_nodes=1",
		"vcpus: 16, sockets: 2, numa_nodes: 8":           "16: sockets=2 cores=8 threads=1 numa_nodes=8",
		"sockets: 2, cores: 96, pin: true":               "192: sockets=2 cores=96",
		"vcpus: 7, sockets: 2":                           "are 6 vcpus, not 7",
		"sockets: 3, cores: 80":                          "need APIC IDs up to 335",
		"sockets: 255, cores: 255, threads: 255":         "need APIC IDs",
		"sockets: 2, cores: 3, numa_nodes: 4":            "cannot be divided evenly among 4 NUMA nodes",
		"sockets: 3, numa_nodes: 3":                      "must be a multiple of 6MiB",
		"sockets: 0":                                     "not a number from 1 to 255",
		"vcpus: 2, threads: 2, huge_pages: true, pin: 1": "2: sockets=1 cores=1 threads=2",
	} {
		s, err := spec.Decode("c", guestWith(keys))
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("%d: %s", s.Guests[0].VCPUs, s.Guests[0].Topology)
			canonical, _ := s.Encode() // Decode has tried it
			if again := decode(t, string(canonical)); fmt.Sprint(again.Guests) != fmt.Sprint(s.Guests) {
				t.Errorf("%s: stored as %s", keys, canonical)
			}
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", keys, got, want)
		}
	}
}

func TestSameMachines_Topology(t *testing.T) {
	now, then := decode(t, string(guestWith("vcpus: 2, pin: true"))), decode(t, string(guestWith("sockets: 2")))
	if err := spec.SameMachines(now, then); !strings.Contains(fmt.Sprint(err), "topology one socket, in the checkpoint") {
		t.Errorf("error %v, want one about the topology", err)
	}
}
