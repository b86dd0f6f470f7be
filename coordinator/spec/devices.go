package spec

import (
	"cmp"

	"go.yaml.in/yaml/v3"

	"fermata/protocol/api"
)

// Choice is the value of a boolean key whose default depends on the cluster.
type Choice uint8

// The values of a Choice.
const (
	Unset Choice = iota
	On
	Off
)

// standard returns the key of a device that AddStandardDevices adds. A restored guest has the devices of its
// checkpoint, whatever the key says.
func standard(name string, of func(*Guest) *Choice, sent func(*api.GuestSpec) *bool) key {
	return key{
		name: name, feature: api.FeatureBoot,
		read: func(t *template, p place) {
			if *of(&t.guestBase) = Off; p.boolean() {
				*of(&t.guestBase) = On
			}
		},
		write: func(g *Guest) (*yaml.Node, error) {
			if *of(g) == Unset {
				return nil, nil
			}
			return nodeOf(*of(g) == On)
		},
		send:   func(_ *Spec, g *Guest, a *api.GuestSpec) { *sent(a) = *of(g) == On },
		unused: func(g *Guest) bool { return *of(g) == Off },
	}
}

// AddStandardDevices turns on the devices that s does not mention. Only guests that boot from a disk get a display,
// which lengthens each pause a little.
func (s *Spec) AddStandardDevices() {
	for i := range s.Guests {
		g := &s.Guests[i]
		if g.Adopt != "" {
			continue
		}
		g.RNG, g.VMGenID = cmp.Or(g.RNG, On), cmp.Or(g.VMGenID, On)
		if g.Kernel == "" {
			g.Display = cmp.Or(g.Display, On)
		}
	}
}

// firmware reads the name of a firmware. The result is empty if the disks decide.
func (p place) firmware() string {
	word := p.oneOf("auto", api.FirmwareBIOS, api.FirmwareUEFI)
	return unless(word == "auto", word)
}
