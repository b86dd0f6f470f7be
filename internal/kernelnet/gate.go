package kernelnet

import "context"

// Only one goroutine at a time may call ReadHeld, Recount, TryOpen, ForceOpen and ReadOvertaken of a card.

// Divert closes the card's gate. It does not wait.
func (c *Card) Divert() {
	if c.slot.or(cardGate, gateWanted)&gateWanted == 0 {
		c.settled.Store(false)
	}
}

// Diverted reports whether the gate is closed.
func (c *Card) Diverted() bool { return c.slot.load(cardGate) != 0 }

// Settle waits until the packets that have passed the gate are in the guest's tap.
//
// Preconditions: the gate stays closed. The same holds for Drain.
func (c *Card) Settle() error {
	if c.settled.Load() {
		return nil
	}
	err := c.tools.settle()
	c.settled.Store(err == nil)
	return err
}

// Drain waits until they are in the guest's memory.
func (c *Card) Drain(ctx context.Context) error {
	if err := c.Settle(); err != nil {
		return err
	}
	return c.tap.drain(ctx, c.Plug)
}

// ReadHeld returns the frames of the next diverted packet, or none if the hold tap is empty. They are valid until the
// next call. The gate is then closed, even if the packet was diverted just as it opened.
func (c *Card) ReadHeld() ([][]byte, error) {
	frames, err := c.Hold.read()
	if len(frames) > 0 {
		c.Divert()
		c.slot.add(cardGate, -gatePacket)
	}
	return frames, err
}

// Behind reports whether the gate has counted other packets than ReadHeld has returned.
func (c *Card) Behind() bool { return c.slot.load(cardGate)&^gateWanted != 0 }

// Recount gives up the packets that the gate has counted if they are not in the hold tap, and returns their number.
// That tap was full, or has ended with an earlier process.
func (c *Card) Recount() (lost uint64, err error) {
	c.Divert()
	counted := c.slot.load(cardGate) &^ gateWanted
	if err := c.tools.settle(); err != nil {
		return 0, err
	}
	if unread, err := c.Hold.Unread(); unread || err != nil {
		return 0, err
	}
	c.slot.add(cardGate, -counted)
	return uint64(max(counted/gatePacket, 0)), nil
}

// TryOpen opens the gate, unless the card is behind.
//
// Preconditions: all frames that ReadHeld has returned are in the guest's tap.
func (c *Card) TryOpen() bool { return c.slot.exchange(cardGate, gateWanted, 0) || !c.Diverted() }

// ForceOpen opens the gate in any case, and does not wait. The caller must pass the number of packets that it had
// counted to ReadOvertaken.
func (c *Card) ForceOpen() (counted uint64) {
	for {
		if gate := c.slot.load(cardGate); c.slot.exchange(cardGate, gate, 0) {
			return uint64(max(gate/gatePacket, 0))
		}
	}
}

// ReadOvertaken passes on those packets, and returns how many of them the hold tap has dropped.
func (c *Card) ReadOvertaken(counted uint64, take func(frames [][]byte)) (lost uint64, _ error) {
	if err := c.tools.settle(); err != nil {
		return 0, err
	}
	for ; counted > 0; counted-- {
		frames, err := c.Hold.read()
		if len(frames) == 0 {
			return counted, err
		}
		take(frames)
	}
	return 0, nil
}
