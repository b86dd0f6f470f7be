package injections

import (
	"maps"
	"net"
	"slices"

	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/protocol/text"
)

// layout is what a fault can strike in one incarnation.
type layout struct {
	cluster string
	guests  []*api.GuestSpec
	nodes   map[string]string // by guest

	gateways map[string]bool // whether a network has one, by its name
}

func (l layout) names() []string { return slices.Sorted(maps.Keys(l.nodes)) }

// split returns the part of each node that has to act, by its name. The parts lack what is equal for all faults.
func (l layout) split(f *api.Fault) (map[string]*api.BeginFaultRequest, error) {
	for _, g := range slices.Concat(f.GetGuests(), f.GetTo()) {
		if _, found := l.nodes[g]; !found && !l.isHost(f, g) {
			return nil, fault.WithHint(fault.New(fault.NotFound, "cluster %s has no guest %q", l.cluster, text.Clip(g, 64)),
				text.DidYouMean(g, l.names()))
		}
	}
	if injection.PlaceOf(f) == injection.Wire {
		return l.splitWire(f)
	}
	parts := map[string]*api.BeginFaultRequest{}
	for _, g := range f.GetGuests() {
		node := l.nodes[g]
		if parts[node] == nil {
			parts[node] = &api.BeginFaultRequest{Fault: proto.CloneOf(f)}
			parts[node].Fault.Guests = nil
		}
		parts[node].Fault.Guests = append(parts[node].Fault.Guests, g)
	}
	return parts, nil
}

// splitWire gives a part to each node with a guest whose incoming frames can be struck. Frames for the host are
// struck on the node of their sender.
func (l layout) splitWire(f *api.Fault) (map[string]*api.BeginFaultRequest, error) {
	cards := l.cards()
	wired, err := l.wired(f, cards)
	if err != nil {
		return nil, err
	}
	parts, host := map[string]*api.BeginFaultRequest{}, l.namesHost(f)
	if host {
		if err := l.checkHost(f, cards); err != nil {
			return nil, err
		}
	}
	partFor := func(receiver string) *api.BeginFaultRequest {
		node := l.nodes[receiver]
		if parts[node] == nil {
			parts[node] = &api.BeginFaultRequest{Fault: f, Cards: cards, Host: host}
		}
		return parts[node]
	}
	if f.GetKind() == injection.Partition {
		links, err := injection.Links(f, wired)
		for _, link := range links {
			at := link.GetTo()
			if l.isHost(f, at) {
				at = link.GetFrom()
			}
			part := partFor(at)
			part.Links = append(part.Links, link)
		}
		return parts, err
	}
	orAll := func(guests []string) []string {
		if len(guests) == 0 {
			return wired
		}
		return guests
	}
	from, to := orAll(f.GetGuests()), orAll(f.GetTo())
	if len(from) == 1 && slices.Equal(from, to) {
		return nil, fault.New(fault.Invalid, "no frame goes from guest %s to itself", from[0])
	}
	if !f.GetOneWay() || host && slices.Contains(to, injection.Host) {
		to = slices.Concat(from, to)
	}
	for _, g := range to {
		if !l.isHost(f, g) {
			partFor(g)
		}
	}
	return parts, nil
}

// cards returns the cards on the fabric.
func (l layout) cards() (cards []*api.GuestCard) {
	for _, g := range l.guests {
		for _, n := range g.GetNics() {
			if mac, err := net.ParseMAC(n.GetMac()); n.GetBridge() == "" && err == nil {
				cards = append(cards, &api.GuestCard{Guest: g.GetName(), Network: n.GetNetwork(), Mac: mac})
			}
		}
	}
	return cards
}

// wired returns the guests whose frames f can strike. It refuses a fault that some frames could evade.
func (l layout) wired(f *api.Fault, cards []*api.GuestCard) ([]string, error) {
	meant := func(network string) bool { return f.GetNetwork() == "" || network == f.GetNetwork() }
	named, on := slices.Concat(f.GetGuests(), f.GetTo()), map[string]bool{}
	for _, g := range l.guests {
		for _, n := range g.GetNics() {
			if n.GetBridge() != "" && meant(n.GetNetwork()) && (len(named) == 0 || slices.Contains(named, g.GetName())) {
				return nil, fault.WithHint(
					fault.New(fault.Invalid, "network %s is a bridge of the nodes, so its frames cannot be struck", n.GetNetwork()),
					`choose another one with "network"`)
			}
		}
	}
	for _, c := range cards {
		if meant(c.GetNetwork()) {
			on[c.GetGuest()] = true
		}
	}
	where := "the fabric"
	if f.GetNetwork() != "" {
		where = "network " + text.Shown(text.Clip(f.GetNetwork(), 64))
	}
	if len(on) == 0 {
		return nil, fault.New(fault.Invalid, "no guest of cluster %s has a card on %s", l.cluster, where)
	}
	for _, g := range named {
		if !on[g] && !l.isHost(f, g) {
			return nil, fault.New(fault.Invalid, "guest %s has no card on %s", g, where)
		}
	}
	return slices.Sorted(maps.Keys(on)), nil
}
