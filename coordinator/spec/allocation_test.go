package spec_test

import (
	"strings"
	"testing"

	"fermata/coordinator/spec"
)

func TestRead_SizesGuestsFromTheAllocation(t *testing.T) {
	const file = "name: allocation\ndefaults: {memory: allocation, kernel: /k}\n" +
		"guests: [{count: allocation, prefix: g, vcpus: allocation}]"
	read := func(a spec.Allocation) (*spec.Spec, error) {
		s, _, err := spec.Read("job.yaml", []byte(file), spec.Origin{Allocation: func() spec.Allocation { return a }})
		return s, err
	}
	s, err := read(spec.Allocation{Nodes: 3, CPUs: 384, MemoryBytes: 4001 << 20})
	if err != nil {
		t.Fatal(err)
	}
	if g := s.Guests[0]; len(s.Guests) != 3 || g.VCPUs != 255 || g.MemoryBytes != 3618<<20 || s.Name != "allocation" {
		t.Errorf("%d guests like %+v", len(s.Guests), g)
	}
	for want, a := range map[string]spec.Allocation{
		"has not said": {Nodes: 1, CPUs: 1}, "leave no room": {Nodes: 1, CPUs: 1, MemoryBytes: 200 << 20},
	} {
		if _, err := read(a); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", a, err, want)
		}
	}
	if _, err := spec.Decode("job.yaml", []byte(file)); err == nil || !strings.Contains(err.Error(), "slurm run") {
		t.Errorf("outside a job: %v", err)
	}
}
