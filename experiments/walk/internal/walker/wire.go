package walker

import (
	"fmt"
	"slices"
	"time"

	"fermata/experiments/walk/internal/guest"
)

// deafGuest lets a guest take no frames while the others send all they can, so that its queue fills and the port gives
// up on it. The next stamp ends that.
func (a *act) deafGuest() error {
	c, victim := a.clusterNamed(a.cluster), a.guest()
	if a.Settings.Shape.MTU == 0 {
		return errSkipped
	}
	a.note(func(t *turn) { t.Lossy = true })
	stamp := a.nextStamp()
	for _, g := range c.GetGuests() {
		work := guest.Flood
		if g == victim {
			work = guest.Deaf
		}
		if _, err := a.probe(a.ctx, c, g, stamp, work); err != nil {
			return errSkipped
		}
	}
	if a.shared && !a.oneIn(3) { // the queue fills before the other step begins
		time.Sleep(400 * time.Millisecond)
	}
	a.ready()
	a.sleep(2 * time.Second)
	return nil
}

// injectFiltered harms only the IP packets that guests send beside their chain of frames, so that must stay whole.
func (a *act) injectFiltered() error {
	if a.Settings.Container {
		return errSkipped
	}
	fault := a.pick("drop", "corrupt", "corrupt", "duplicate", "reorder --delay 100ms", "delay --delay 50ms --jitter 50ms")
	fault += a.pick(" --protocol udp", " --protocol tcp", " --protocol udp --port 7", " --port 7", " --protocol icmp")
	fault += a.pick("", "", " --probability 50%", " --skip 1 --count 5")
	if err := a.inject(a.pick(a.guests...), fault+" --for 2s"); err != nil {
		return err
	}
	a.sleep(300 * time.Millisecond)
	_, err := a.injection("list", "")
	return err
}

// upgrade restarts the agent of a node from another file, so that the data plane hands over. No frame may be lost.
func (a *act) upgrade() error {
	fault := a.pick("", "", "hold", "delay --delay 200ms") // for frames in flight
	if !a.shared && !slices.Contains(a.Without, "inject-wire") && fault != "" {
		if err := a.inject(a.pick(a.guests...), fmt.Sprint(fault, " --for ", a.lease()*2/3)); err != nil {
			return err
		}
	}
	n := a.busyNode()
	a.away(n, "upgraded")
	return n.Upgrade(a.ctx)
}
