package manifest

import "testing"

// Earlier readers must not take a guest without memory and devices for damage.
func TestManifest_Version4(t *testing.T) {
	m := sample()
	m.Guests = append(m.Guests, Guest{Name: "off", Node: "n1", PoweredOff: true})
	wantVersion(t, m, 4)
}
