package main

import (
	"encoding/binary"
	"errors"
	"net"

	"golang.org/x/sys/unix"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/image/content"
)

const (
	etherType = 0xb688 // 0x88b6, in the order of the network
	burst     = 3
	// The parts of a frame behind the Ethernet header.
	beforeAt, linkAt, stampAt, bodyAt, frameBytes = 14, 22, 30, 38, 166
	// backlog holds what arrives in some minutes in which the program waits for a disk.
	backlog = 8 << 20
)

// chain sends frames to the next guest, and checks those of the previous one. Each names the random link of the one
// before, so a frame from another past does not fit either.
type chain struct {
	*witness
	socket         int
	address        net.HardwareAddr // see guest.MAC
	sent, received uint64           // the last links
	heard          guest.Stamp
	gap            [2]guest.Stamp
	frame          [frameBytes]byte
}

func newChain(w *witness) (*chain, error) {
	card, err := net.InterfaceByName("eth0")
	if err != nil {
		return nil, err
	}
	socket, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return &chain{witness: w, socket: socket, address: card.HardwareAddr}, errors.Join(
		unix.SetsockoptInt(socket, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, backlog),
		unix.SetsockoptInt(socket, unix.SOL_PACKET, unix.PACKET_QDISC_BYPASS, 1), // a queue may drop frames silently
		unix.Bind(socket, &unix.SockaddrLinklayer{Protocol: etherType, Ifindex: card.Index}))
}

func (c *chain) field(at int) uint64 { return binary.LittleEndian.Uint64(c.frame[at:]) }

func (c *chain) seed() uint64 { return c.field(beforeAt) + c.field(linkAt) + c.field(stampAt) }

func (c *chain) send(stamp guest.Stamp) {
	f := c.frame[:]
	copy(f, c.address)
	copy(f[6:], c.address)
	f[5] = c.address[5]%c.address[4] + 1
	binary.LittleEndian.PutUint16(f[12:], etherType)
	binary.LittleEndian.PutUint64(f[stampAt:], uint64(stamp))
	for range burst {
		binary.LittleEndian.PutUint64(f[beforeAt:], c.sent)
		binary.LittleEndian.PutUint64(f[linkAt:], c.draw())
		content.Fill(f[bodyAt:], c.seed())
		if _, err := unix.Write(c.socket, f); err != nil { // the card's ring is full
			return
		}
		c.sent = c.field(linkAt)
	}
}

func (c *chain) receive(stamp guest.Stamp) {
	for {
		n, err := unix.Read(c.socket, c.frame[:])
		if err != nil {
			return
		}
		if c.frame[5] != c.address[5] {
			continue
		}
		whole := n == frameBytes && content.Holds(c.frame[bodyAt:], c.seed())
		if !whole || c.field(beforeAt) != c.received {
			c.gap = [2]guest.Stamp{c.heard, stamp}
		}
		if whole {
			c.received, c.heard = c.field(linkAt), guest.Stamp(c.field(stampAt))
		}
	}
}
