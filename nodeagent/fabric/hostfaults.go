package fabric

import (
	"encoding/binary"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
	"fermata/nodeagent/fabric/port"
	"fermata/nodeagent/internal/hostport"
	"fermata/protocol/injection"
	"fermata/protocol/subnet"
)

// To faults, the other end of a gateway's forwarded ports is a guest, the host. Its frames pass the line of their
// receiver's port. Those for it pass a line of the uplink, before the policy for the outside sees them.

// packetIn returns the IPv4 packet in a frame, or nil.
func packetIn(data []byte) []byte {
	if binary.BigEndian.Uint16(data[etherTypeAt:]) != etherTypeIPv4 {
		return nil
	}
	return data[frame.Min:]
}

// senderOf returns Frame.Sender for a frame from a gateway.
func (u *uplink) senderOf(data []byte) frame.MAC {
	if hostport.From(u.gateway, packetIn(data)) {
		return subnet.GatewayMAC()
	}
	return frame.MAC{}
}

// impair passes an outgoing frame through the faults. It returns false, and does nothing, if none can concern it.
//
// Preconditions: mu is held.
func (u *uplink) impair(fr frame.Frame) bool {
	if u.closed || !u.isGateway() || u.toHost.Idle() || !hostport.To(u.gateway, packetIn(fr.Data)) {
		return false
	}
	u.passOn(u.toHost.Pass(port.Now(), fr.Clone()))
	return true
}

// applyFaults sends the frames that faults no longer keep.
func (u *uplink) applyFaults() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.toHost.Len() > 0 {
		u.passOn(u.toHost.Advance(port.Now()))
	}
}

// passOn handles what has come out of the line, and sets the alarm for the rest.
//
// Preconditions: mu is held.
func (u *uplink) passOn(r impair.Result) {
	for _, hit := range r.Hits {
		if sender := u.network.portWith(hit.Frame.Sender); sender != nil {
			u.network.publishHitFor(injection.Host, sender, hit)
		}
	}
	for _, fr := range r.Frames {
		u.admit(fr, u.purposeOf(fr.Data))
	}
	switch next := u.toHost.Next(); {
	case next == impair.Never:
	case u.alarm == nil:
		u.alarm = time.AfterFunc(next-port.Now(), u.applyFaults)
	default:
		u.alarm.Reset(next - port.Now())
	}
}

// portWith returns the port of this node whose card has an address, or nil.
func (n *network) portWith(card frame.MAC) *Port {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stations.bound[card].port
}

// takeKept removes and returns the frames that faults keep. No more may arrive.
func (u *uplink) takeKept() []impair.Waiting {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.alarm != nil {
		u.alarm.Stop()
	}
	defer u.toHost.Clear()
	return u.toHost.Waiting()
}

// resumeKept takes what takeKept has returned in another process.
func (u *uplink) resumeKept(kept []impair.Waiting) error {
	for _, w := range kept {
		if err := frame.Check(w.Frame); err != nil {
			return err
		}
	}
	u.toHost.Resume(kept)
	u.applyFaults()
	return nil
}
