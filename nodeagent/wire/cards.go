package wire

import (
	"errors"
	"fmt"
	"net"
	"os"

	"fermata/internal/kernelnet"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/port"
	"fermata/nodeagent/guest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/descriptor"
	"fermata/vmm/qemu"
)

// MakeCards makes the network cards of a guest. A card on a network is a socket pair, which
// MakeCards joins to the data plane, gated. A card on a bridge is a TAP device, which bypasses the
// data plane. Even after an error, the caller must close the returned cards with CloseCards.
//
// Deprecated: Use MakeCardsFor.
func (w *Wire) MakeCards(g *guest.Guest) ([]qemu.NIC, error) { return w.MakeCardsFor(g, qemu.Config{}) }

// MakeCardsFor is MakeCards for a machine whose cards on bridges may have offloads.
func (w *Wire) MakeCardsFor(g *guest.Guest, machine qemu.Config) ([]qemu.NIC, error) {
	return Networks{wire: w}.MakeCards(g, machine)
}

// MakeCards is Wire.MakeCardsFor for a guest that may have cards with the transport kernel.
func (n Networks) MakeCards(g *guest.Guest, machine qemu.Config) (cards []qemu.NIC, _ error) {
	w := n.wire
	for _, spec := range g.Spec.Nics {
		card := CardOf(spec)
		if spec.Kernel {
			tap, err := n.makeTap(g, spec)
			if len(tap) > 0 {
				card.File, card.Further = tap[0], &qemu.FurtherQueues{TAP: tap[1:]}
			}
			if cards = append(cards, card); err != nil {
				return cards, err
			}
			g.NICs = append(g.NICs, spec)
			continue
		}
		if spec.Bridge != "" {
			tap, err := w.openTAP(w.Host.Cluster(g.Cluster).Record(), spec.Bridge, spec.Mtu, machine.Offloads())
			if err != nil {
				return cards, fmt.Errorf("card %s: %w", spec.Name, err)
			}
			_ = kernelnet.ReadyForSluice(kernelnet.Tap{tap}) // each checkpoint tries again, and reports a failure
			card.File = tap
			cards = append(cards, card)
			continue
		}
		near, far, err := port.NewPair()
		if err != nil {
			return cards, fmt.Errorf("card %s: %w", spec.Name, err)
		}
		// QEMU inherits both ends, so the pair outlives this agent. The data plane takes
		// ownership of the files, and QEMU gets copies.
		if card.File, err = descriptor.CopyFile(far); err == nil {
			card.Keep, err = descriptor.CopyFile(near)
		}
		cards = append(cards, card)
		if err != nil {
			return cards, errors.Join(err, near.Close(), far.Close())
		}
		if err := w.JoinCard(g, spec, near, far); err != nil {
			return cards, err
		}
		g.NICs = append(g.NICs, spec)
	}
	return cards, nil
}

// CardOf describes a card for its machine, without files.
func CardOf(spec *api.NICSpec) qemu.NIC {
	card := qemu.NIC{Name: spec.Name, MAC: spec.Mac, MTU: int(spec.Mtu), TAP: spec.Bridge != "" || spec.Kernel}
	if spec.Kernel {
		card.Queues = max(int(spec.Queues), 1)
	}
	return card
}

// CloseCards closes the agent's files of the cards. A started QEMU has inherited its own.
func CloseCards(cards []qemu.NIC) error {
	var errs []error
	for _, c := range cards {
		files := []*os.File{c.File, c.Keep}
		if c.Further != nil {
			files = append(files, c.Further.TAP...)
		}
		for _, f := range files {
			if f != nil {
				errs = append(errs, f.Close())
			}
		}
	}
	return errors.Join(errs...)
}

// JoinCard joins one card to its network, gated. It takes ownership of both files, even if it fails.
func (w *Wire) JoinCard(g *guest.Guest, spec *api.NICSpec, near, far *os.File) error {
	return w.join(g, spec, fabric.PortConfig{FabricEnd: near, GuestEnd: far}, near, far)
}

// join completes a configuration that has these files.
func (w *Wire) join(g *guest.Guest, spec *api.NICSpec, cfg fabric.PortConfig, files ...*os.File) (err error) {
	if cfg.MAC, err = net.ParseMAC(spec.Mac); err != nil {
		for _, f := range files {
			err = errors.Join(err, f.Close())
		}
		return fault.Wrap(fault.Invalid, err, "card %s", spec.Name)
	}
	cfg.Cluster, cfg.Network, cfg.Guest, cfg.NIC, cfg.Gated = g.Cluster, spec.Network, g.Spec.Name, spec.Name, true
	err = w.Plane.Join(cfg)
	if errors.Is(err, fabric.ErrExists) {
		return fault.Wrap(fault.Invalid, err, "")
	}
	return err
}
