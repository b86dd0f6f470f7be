package spec_test

import (
	"slices"
	"testing"

	"fermata/coordinator/spec"
)

func TestWidenNetworks(t *testing.T) {
	const written = `{name: c, guests: [{name: g, memory: 16MiB, kernel: /k}], networks: [{name: closed},
  {name: served, gateway: true}, {name: stated, mtu: 1500}, {name: up, uplink: b}, {name: host, bridge: b}]}`
	stored := func(s *spec.Spec, err error) *spec.Spec {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		canonical, err := s.Encode()
		if err == nil {
			s, err = spec.Stored("c", canonical)
		}
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	want := func(what string, s *spec.Spec, mtus ...uint32) {
		t.Helper()
		var got []uint32
		for _, n := range s.Networks {
			got = append(got, n.MTU)
		}
		if !slices.Equal(got, mtus) {
			t.Errorf("%s: MTUs %v, want %v", what, got, mtus)
		}
	}
	s, _, err := spec.Sent([]byte(written))
	s = stored(s, err)
	want("before the start", s, 1500, 1500, 1500, 1500, 1500)
	if !s.WidenNetworks() || stored(s, nil).WidenNetworks() {
		t.Error("want a change by the first call alone")
	}
	want("after the start", stored(s, nil), 32000, 32000, 1500, 1500, 1500)

	if stored(spec.Decode("checkpoint", []byte(written))).WidenNetworks() {
		t.Error("the specification of a checkpoint has changed")
	}
}
