package record

import (
	"fmt"
	"slices"
	"strings"

	"fermata/imageio/manifest"
	"fermata/protocol/api"
)

// Carried is the part of a checkpoint that no node sends: the guests that have powered off on nodes that are lost.
type Carried struct {
	Guests []manifest.Guest
	Packs  []string // that hold their images
}

// AddEmpty adds a guest of which a checkpoint contains no disk.
func (c *Carried) AddEmpty(name, node string) error {
	report := &api.GuestReport{Name: name, Node: node, Mode: api.ModePoweredOff}
	g, err := guestOf(node, &api.GuestImage{Guest: name, PoweredOff: true}, report)
	c.Guests = append(c.Guests, g)
	return err
}

// addTo adds the guests to a manifest.
func (c Carried) addTo(m *manifest.Manifest) error {
	for _, g := range c.Guests {
		report, err := decodeReport(g)
		if err != nil {
			return err
		}
		m.Stats.RawBytes += report.GetRawBytes()
		m.Stats.NonZeroBytes += report.GetNonZeroBytes()
	}
	m.Guests, m.Packs = append(m.Guests, c.Guests...), append(m.Packs, c.Packs...)
	return nil
}

// offAmong returns those of the named guests that have powered off.
func offAmong(m *manifest.Manifest, names []string) (off []string) {
	for _, g := range m.Guests {
		if g.PoweredOff && slices.Contains(names, g.Name) {
			off = append(off, g.Name)
		}
	}
	return off
}

// disksLeftOut returns the warning for adopted guests that have powered off, if there are any.
func disksLeftOut(names []string) []string {
	if len(names) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the checkpoint has no disks of adopted guests that have powered off (%s); "+
		"keep their files", strings.Join(names, ", "))}
}
