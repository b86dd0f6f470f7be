// Package sharing finds disks that one guest writes to while another guest uses them. A checkpoint
// holds a disk as a part of one guest, so it could not roll such a disk back for both.
//
// Only adopted guests can share a disk in this way. The others write to overlays of their own.
package sharing

import (
	"sync"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Check collects the storage that the guests of a cluster use. The zero value is ready.
//
// Concurrency: safe for use by several goroutines.
type Check struct {
	mu    sync.Mutex
	users map[string][]user // by storage; guarded by mu
}

type user struct {
	node, guest, disk string
	writes            bool
}

// Add adds what a guest uses. It returns an error if that conflicts with another guest. It may be
// called again for the same guest.
func (c *Check) Add(node, guest string, uses []*api.StorageUse) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users == nil {
		c.users = map[string][]user{}
	}
	for _, use := range uses {
		u := user{node, guest, use.GetDisk(), use.GetWrites()}
		for _, other := range c.users[use.GetStorage()] {
			switch {
			case other.guest == guest:
			case other.writes:
				return conflict(other, u)
			case u.writes:
				return conflict(u, other)
			}
		}
		c.users[use.GetStorage()] = append(c.users[use.GetStorage()], u)
	}
	return nil
}

// AddImage adds all guests in a node's part of a checkpoint.
func (c *Check) AddImage(image *api.NodeImage) error {
	for _, g := range image.GetGuests() {
		if err := c.Add(image.GetNode(), g.GetGuest(), g.GetStorage()); err != nil {
			return err
		}
	}
	return nil
}

func conflict(writer, other user) error {
	return fault.WithHint(fault.New(fault.Invalid, "guest %s on node %s writes to its disk %s, which guest %s on node %s uses for its disk %s; a checkpoint cannot hold a shared disk",
		writer.guest, writer.node, writer.disk, other.guest, other.node, other.disk),
		"give each guest its own copy or overlay, or make the disk read-only for both")
}
