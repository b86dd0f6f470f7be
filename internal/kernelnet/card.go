package kernelnet

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
)

// Files are the taps of a card.
type Files struct {
	Tap        Tap
	Hold, Side *os.File // nil unless an earlier process has handed them over
}

// Close closes them all.
func (f Files) Close() error { return closeAll(append([]*os.File{f.Hold, f.Side}, f.Tap...)...) }

// Card is a guest's card on a Network.
type Card struct {
	inlet
	Hold *Outlet // gets the packets for the guest while its gate is closed
	Side *Outlet // gets the packets from the guest that the kernel does not forward

	network *Network
	mac     MAC
	slot    slot
	files   Files
	settled atomic.Bool // no packet that has passed the gate is still on its way
}

// Attach joins a card to the network. Its gate is closed, unless it was handed over: then that stays as it is. Attach
// takes ownership of the files, even if it fails.
func (n *Network) Attach(mac MAC, files Files) (*Card, error) {
	c := &Card{network: n, mac: mac, files: files}
	if err := c.attach(); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *Card) attach() error {
	n := c.network
	if err := errors.Join(c.files.Tap.unpoll(), n.space.has(c.files.Tap)); err != nil {
		return err
	}
	device, err := n.space.device(c.files.Tap[0])
	if err != nil {
		return err
	}
	if err := c.findSlot(device); err != nil {
		return err
	}
	c.inlet = inlet{c.files.Tap, device.Attrs().Index, n.tools, func() { c.slot.add(cardExcused, 1) }}
	c.Trace(false)
	fresh := c.files.Hold == nil
	if c.Hold, err = c.openOutlet("hold%d", &c.files.Hold); err != nil {
		return err
	}
	if c.Side, err = c.openOutlet("side%d", &c.files.Side); err != nil {
		return err
	}
	err = n.maps.routes.Put(c.mac, route{Device: uint32(c.index), Hold: uint32(c.Hold.index), Slot: c.slot.index})
	if err != nil {
		return fmt.Errorf("add a route: %w", err)
	}
	if fresh {
		c.slot.store(cardCopies, 0)
		c.Divert() // only now, because the hold tap of a data plane that has died is gone
	}
	send := sendProgram(n.maps, c.mac, c.slot.index, int32(c.Side.index))
	if err := send.attach(n.space.netlink, device, netlink.HANDLE_MIN_INGRESS, 1); err != nil {
		return err
	}
	return n.space.netlink.LinkSetUp(device)
}

func (c *Card) openOutlet(name string, file **os.File) (o *Outlet, err error) {
	if *file == nil {
		o, err = c.network.space.newOutlet(name)
	} else {
		o, err = c.network.space.outletOf(*file)
	}
	if *file = nil; err == nil {
		*file = o.file
	}
	return o, err
}

// findSlot continues the slot that an earlier process has given the card, or takes a new one.
func (c *Card) findSlot(device netlink.Link) error {
	n := c.network
	var old route
	switch err := n.maps.routes.Lookup(c.mac, &old); {
	case err == nil && old.Hold == 0:
		return errors.New("a card of another node has its address")
	case err == nil:
		c.slot = slot{n.table, old.Slot}
		return nil
	case !errors.Is(err, ebpf.ErrKeyNotExist):
		return fmt.Errorf("look for a route: %w", err)
	}
	cards := slot{table: n.table}.add(networkCards, 1)
	if cards > maxCards {
		return fmt.Errorf("the network has %d cards on this node already", maxCards)
	}
	c.slot = slot{n.table, uint32(len(n.peers)) + uint32(cards)}
	c.slot.store(cardGate, gateWanted)
	c.slot.store(cardExcused, int64(device.Attrs().Statistics.TxDropped))
	return nil
}

// MAC returns the card's address.
func (c *Card) MAC() MAC { return c.mac }

// Files returns the card's files, which it still owns.
func (c *Card) Files() Files { return c.files }

// Leave ends the kernel's forwarding to the card.
func (c *Card) Leave() error {
	if err := c.network.maps.routes.Delete(c.mac); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
		return fmt.Errorf("remove a route: %w", err)
	}
	return nil
}

// Close leaves the kernel's forwarding as it is.
func (c *Card) Close() error { return c.files.Close() }

// ReadSent returns the frames of the side tap's next packet, or none if it is empty. They are valid until the next
// call. If they are copied, the kernel has forwarded them, and they are only for a trace.
func (c *Card) ReadSent() (frames [][]byte, copied bool, err error) {
	const source = len(MAC{})
	for frames, err = c.Side.read(); len(frames) > 0 && isSentinel(frames[0]); { // from a guest that bridges two cards
		frames, err = c.Side.read()
	}
	marked := c.mac
	marked[0] |= copyMark
	if len(frames) == 0 || MAC(frames[0][source:]) != marked {
		return frames, false, err
	}
	c.slot.add(cardCopies, -1)
	for _, frame := range frames {
		frame[source] = c.mac[0]
	}
	return frames, true, nil
}

// Trace says whether ReadSent gets copies.
func (c *Card) Trace(on bool) {
	if on {
		c.slot.store(cardTraced, 1)
	} else {
		c.slot.store(cardTraced, 0)
	}
}

// Counts are the packets of a card on the kernel's path.
type Counts struct {
	FromGuest, ToGuest uint64
	Uncopied           uint64 // for a trace that was too slow
}

// Counts needs no system call.
func (c *Card) Counts() Counts {
	return Counts{uint64(c.slot.load(cardSent)), uint64(c.slot.load(cardDelivered)), uint64(c.slot.load(cardUncopied))}
}

// Dropped asks the kernel how many packets have found the guest's tap or the side tap full.
func (c *Card) Dropped() (packets uint64, err error) {
	c.network.closing.RLock()
	defer c.network.closing.RUnlock()
	if c.network.closed {
		return 0, os.ErrClosed
	}
	for _, index := range []int{c.index, c.Side.index} {
		device, err := c.network.space.netlink.LinkByIndex(index)
		if err != nil {
			return 0, fmt.Errorf("read the counters of a tap: %w", err)
		}
		packets += device.Attrs().Statistics.TxDropped
	}
	return packets - min(packets, uint64(c.slot.load(cardExcused))), nil
}
