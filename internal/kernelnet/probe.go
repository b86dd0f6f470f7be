package kernelnet

import (
	"context"
	"errors"
	"net/netip"
)

// Probe returns why this process cannot have a network in the kernel, or nil. It builds one in a namespace of its own,
// and sends nothing.
func Probe() (err error) {
	s, err := NewSpace()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	loopback := Underlay{Interface: "lo", Address: netip.AddrFrom4([4]byte{127, 0, 0, 1}), Port: DefaultPort}
	plan := Plan{Network: "probe", Underlay: loopback}
	build := func() error { return errors.Join(s.Build(context.Background(), plan), loopback.Guard()) }
	if err := s.Do(build); err != nil {
		return err
	}
	tap, err := s.NewTap(2)
	if err != nil {
		return err
	}
	network, err := Open(tap, plan.Network, nil)
	if err != nil {
		return errors.Join(err, tap.Close())
	}
	card, err := network.Attach(MAC{2}, Files{Tap: tap})
	if err == nil {
		err = errors.Join(card.Settle(), card.Plug(), card.Close())
	}
	return errors.Join(err, network.Close())
}
