package wire

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/nodeagent/fabric/impair"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
)

// reorderWait is how long a frame waits to be overtaken, unless its fault says otherwise. It is half of the shortest
// retransmission timeout of Linux (TCP_RTO_MIN in include/net/tcp.h).
const reorderWait = 100 * time.Millisecond

// offerBudget is how long gateways may take to say what they understand. The coordinator waits for 9 s.
const offerBudget = 8 * time.Second

// actions says what each kind of fault on the wire does to a frame.
var actions = map[string]impair.Action{
	injection.Partition: impair.Drop,
	injection.Drop:      impair.Drop,
	injection.Delay:     impair.Delay,
	injection.Hold:      impair.Hold,
	injection.Reorder:   impair.Reorder,
	injection.Duplicate: impair.Duplicate,
	injection.Corrupt:   impair.Corrupt,
	injection.Bandwidth: impair.Throttle,
}

// BeginFault gives the data plane a fault on the wire, or only checks it if the request says so. The data plane ends
// the fault at the deadline, also without an agent.
//
// Preconditions: the fault has passed injection.Check.
func (w *Wire) BeginFault(req *api.BeginFaultRequest, deadline time.Time) error {
	rule, err := ruleOf(req)
	if err == nil && rule.Host {
		err = w.checkHostFault(req.GetCluster())
	}
	if err != nil {
		return err
	}
	rule.For = max(0, time.Until(deadline))
	err = w.Plane.BeginFault(req.GetCluster(), req.GetEpoch(), rule, req.GetCheckOnly())
	if errors.Is(err, impair.ErrRefused) {
		return fault.Wrap(fault.Invalid, err, "")
	}
	return Fault(err)
}

// checkHostFault refuses a gateway whose forwarded connections look like logins, and so would evade a fault.
func (w *Wire) checkHostFault(cluster string) error {
	c := w.Host.Cluster(cluster)
	if c == nil {
		return nil // the data plane refuses it
	}
	ctx, cancel := context.WithTimeout(context.Background(), offerBudget)
	defer cancel()
	rec := c.Record()
	for _, n := range rec.Gateways {
		if report, err := w.offersOf(ctx, rec, n); err != nil || !report.Forwards {
			return cmp.Or(err, w.gatewayTooOld(n, "faults that name the host"))
		}
	}
	return nil
}

// Cushion keeps a guest that takes too few frames from holding up its senders, for a time. ReadFault ends that earlier.
func (w *Wire) Cushion(cluster string, epoch uint64, id, guest string, lasts time.Duration) error {
	rule := impair.Rule{ID: id, Action: impair.Hold, For: lasts, Cushion: guest} // without cards, it holds no frame
	return Fault(w.Plane.BeginFault(cluster, epoch, rule, false))
}

// Deafen is like Cushion, but drops all frames for the guest.
func (w *Wire) Deafen(cluster string, epoch uint64, id, guest string, lasts time.Duration) error {
	rule := impair.Rule{ID: id, Action: impair.Hold, For: lasts, Cushion: guest, Deaf: true}
	return Fault(w.Plane.BeginFault(cluster, epoch, rule, false))
}

// ReadFault returns the state of a fault on the wire, or nil if the data plane does not have it. With end, it undoes
// the fault, and the data plane forgets it.
func (w *Wire) ReadFault(cluster, id string, end bool) (*api.FaultState, error) {
	s, err := w.Plane.ReportFault(cluster, id, end)
	if err != nil || s == nil {
		return nil, Fault(err)
	}
	state := &api.FaultState{Id: id, Active: s.Active, Hits: s.Hits, GuestHits: s.Guests}
	if s.Overflow > 0 {
		state.Details = []string{fmt.Sprintf("%d frames were dropped because too many waited", s.Overflow)}
	}
	return state, nil
}

// ruleOf converts a request for the switch. The caller must set the rule's time.
func ruleOf(req *api.BeginFaultRequest) (impair.Rule, error) {
	f := req.GetFault()
	r := impair.Rule{
		ID: req.GetId(), Action: actions[f.GetKind()], Seed: f.GetSeed(), Host: req.GetHost(),
		Network: f.GetNetwork(), Protocol: impair.Protocol(f.GetProtocol()), Port: uint16(f.GetPort()),
		Skip: f.GetSkip(), Probability: f.GetProbability(), Count: f.GetCount(), BytesPerSecond: f.GetBytesPerSecond(),
		Delay:  time.Duration(f.GetDelayUs()) * time.Microsecond,
		Jitter: time.Duration(f.GetJitterUs()) * time.Microsecond,
	}
	switch {
	case len(req.GetCards()) == 0:
		return r, fault.New(fault.Invalid, "the request for a fault on the wire names no card")
	case f.GetKind() != injection.Partition:
		r.From, r.To, r.OneWay = f.GetGuests(), f.GetTo(), f.GetOneWay()
	case len(req.GetLinks()) == 0: // the rule would cut all
		return r, fault.New(fault.Invalid, "the request for a partition names no link")
	}
	if r.Action == impair.Reorder {
		r.Delay = cmp.Or(r.Delay, reorderWait)
	}
	for _, l := range req.GetLinks() {
		r.Links = append(r.Links, impair.Link{From: l.GetFrom(), To: l.GetTo()})
	}
	for _, c := range req.GetCards() {
		if len(c.GetMac()) != len(frame.MAC{}) {
			return r, fault.New(fault.Invalid, "a card of guest %q has an address of %d bytes", c.GetGuest(), len(c.GetMac()))
		}
		r.Cards = append(r.Cards, impair.Card{Guest: c.GetGuest(), Network: c.GetNetwork(), MAC: frame.MAC(c.GetMac())})
	}
	return r, nil
}
