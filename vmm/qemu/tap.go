package qemu

import (
	"errors"
	"fmt"
	"os"
	"slices"
)

// vhostDevice lets the kernel move the frames of a card on a TAP device, in place of QEMU's main loop. It writes guest
// memory through QEMU's page tables, so write tracking sees it.
const vhostDevice = "/dev/vhost-net"

// Offloads reports whether the machine's cards on TAP devices have checksum and segmentation offload. The caller must
// then make these devices with IFF_VNET_HDR, and otherwise without, because QEMU cannot load the state of a card with
// offloads into one without. They come with the standard devices. So a restored guest has them if its checkpoint does,
// and every agent that can restore such a guest knows them.
func (c Config) Offloads() bool { return c.RNG || c.GenerationID != "" }

// tapProperties returns the further properties of a card on a TAP device. Whether vhost-net can reset a queue depends
// on the kernel. Without that feature, a guest can be restored with and without vhost-net.
func (c Config) tapProperties(n NIC) string {
	if n.Queues > 0 {
		return ",queue_reset=off" + c.onlyTCPOffloads() + n.queueProperties()
	}
	if c.Offloads() {
		return ",queue_reset=off"
	}
	return ""
}

// netdevArgument returns the backend of card i. For a TAP device, the card's Keep is vhostDevice or nil.
func (c Config) netdevArgument(i int) string {
	switch n := c.NICs[i]; {
	case !n.TAP:
		return fmt.Sprintf("dgram,id=%s,local.type=fd,local.str=%d", netdevID(n.Name), guestFD(i))
	case n.Queues > 1:
		return c.multiQueueArgument(i)
	case n.Keep == nil:
		return fmt.Sprintf("tap,id=%s,fd=%d", netdevID(n.Name), guestFD(i))
	default:
		return fmt.Sprintf("tap,id=%s,fd=%d,vhost=on,vhostfd=%d", netdevID(n.Name), guestFD(i), keepFD(i))
	}
}

// openVhost opens device for each card with offloads, if this host has it. TCG does without, because it would not
// notice if the kernel overwrote code that it has translated. Call the result when QEMU has inherited the files.
func (c *Config) openVhost(device string) (closeAll func() error) {
	var opened []*os.File
	c.NICs = slices.Clone(c.NICs)
	for i, n := range c.NICs {
		if !n.TAP || n.Keep != nil || !c.Offloads() && n.Queues == 0 || c.Accel != KVM {
			continue
		}
		var own []*os.File
		for range max(n.Queues, 1) {
			if f, err := os.OpenFile(device, os.O_RDWR, 0); err == nil {
				own = append(own, f)
			}
		}
		if opened = append(opened, own...); len(own) == max(n.Queues, 1) {
			c.NICs[i].Keep, c.NICs[i].Further = own[0], &FurtherQueues{TAP: n.further().TAP, vhost: own[1:]}
		}
	}
	return func() (err error) {
		for _, f := range opened {
			err = errors.Join(err, f.Close())
		}
		return err
	}
}
