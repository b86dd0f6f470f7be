// Package frame defines the types that all parts of the switch share: Ethernet frames, the
// queues that hold them, and the accounting of their memory.
package frame

import (
	"bytes"
	"fmt"
)

const (
	// Min is the length of an Ethernet header without payload.
	Min = 14
	// Max is the length of the largest frame that QEMU forwards (NET_BUFSIZE in its
	// include/net/net.h): 64 KiB of payload and generous room for headers.
	Max = 4096 + 65536

	// overhead is charged for each queued frame in addition to its bytes. It covers the
	// slice header, the queue slot and the allocator's rounding, and makes a limit in
	// bytes also limit the number of frames.
	overhead = 64
)

// Frame is one Ethernet frame on its way to a NIC. A function that takes a frame only borrows its
// bytes until it returns, unless it says otherwise: it does not change them, and copies what it keeps.
type Frame struct {
	Data  []byte
	Epoch uint64 // the sender's colour when the frame was sent; see package protocol/cut
	// Flooded means that this node sends the frame to all stations of its network, because
	// its destination is a group address or unknown.
	Flooded bool
	// Sender is the address of the sender's card, by which faults select frames. For a frame from
	// another node's uplink, it is the source address. It is zero for frames from this node's uplink,
	// but the gateway's address for those of forwarded ports.
	Sender MAC
}

// Clone returns the frame with a copy of its bytes.
func (f Frame) Clone() Frame {
	f.Data = bytes.Clone(f.Data)
	return f
}

// Check returns ErrMalformed if a frame is too short or too long.
func Check(frames ...Frame) error {
	for _, f := range frames {
		if len(f.Data) < Min || len(f.Data) > Max {
			return fmt.Errorf("frame of %d bytes, want %d to %d: %w", len(f.Data), Min, Max, ErrMalformed)
		}
	}
	return nil
}

// Colourless is the epoch of a frame from outside the cluster. The frame takes its colour
// from the first queue that it enters: on a link, the epoch of the last marker; at a port,
// the epoch of the guest.
const Colourless = 0

// Cost returns the memory that the frame occupies in a queue, in bytes.
func (f Frame) Cost() int { return Cost(f.Data) }

// Cost returns the memory that a frame of these bytes occupies in a queue, in bytes.
func Cost(data []byte) int { return len(data) + overhead }

// MAC is a hardware address that can be a map key.
type MAC [6]byte

// IsGroup reports whether m is a broadcast or multicast address.
func (m MAC) IsGroup() bool { return m[0]&1 == 1 }

// Destination returns the destination address of a frame.
func Destination(data []byte) MAC { return MAC(data[0:6]) }

// Source returns the address that a frame claims to come from.
func Source(data []byte) MAC { return MAC(data[6:12]) }

// Flow identifies frames of a network that are held back together: all frames for one address,
// or all flooded frames, whose address is then the broadcast address.
type Flow struct {
	Network uint64 // see link.NetworkID
	To      MAC
}

// Flow returns the flow to which the frame belongs in a network.
func (f Frame) Flow(network uint64) Flow {
	if f.Flooded {
		return Flow{Network: network, To: MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}}
	}
	return Flow{Network: network, To: Destination(f.Data)}
}
