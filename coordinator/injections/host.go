package injections

import (
	"slices"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
)

// isHost reports whether a name in f stands for the other end of forwarded ports.
func (l layout) isHost(f *api.Fault, name string) bool {
	_, isGuest := l.nodes[name]
	return name == injection.Host && !isGuest && injection.PlaceOf(f) == injection.Wire
}

func (l layout) namesHost(f *api.Fault) bool {
	return l.isHost(f, injection.Host) && slices.Contains(slices.Concat(f.GetGuests(), f.GetTo()), injection.Host)
}

// checkHost refuses a fault that names the host, but could strike none of its frames.
func (l layout) checkHost(f *api.Fault, cards []*api.GuestCard) error {
	if p := f.GetProtocol(); p == "icmp" || p == "arp" {
		return fault.New(fault.Invalid, "the ports of the host carry no %s", p)
	}
	others := f.GetGuests()
	if slices.Contains(others, injection.Host) {
		others = f.GetTo()
	}
	for _, c := range cards {
		if l.gateways[c.GetNetwork()] && (f.GetNetwork() == "" || f.GetNetwork() == c.GetNetwork()) &&
			(len(others) == 0 || slices.Contains(others, c.GetGuest())) {
			return nil
		}
	}
	return fault.New(fault.Invalid, "no network of the fault has a gateway between the host and a guest at its other end")
}
