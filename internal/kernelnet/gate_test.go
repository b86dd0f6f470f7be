package kernelnet_test

import (
	"net/netip"
	"slices"
	"testing"

	"fermata/internal/kernelnet"
	"fermata/internal/offload"
	"fermata/protocol/mustrun"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

const surplus = 7

// overflowed returns a card whose gate has diverted more packets than its hold tap takes.
func overflowed(t *testing.T) *kernelnet.Card {
	mustrun.Need(t, mustrun.NetNS)
	space, err := kernelnet.NewSpace()
	must(t, err)
	t.Cleanup(func() { must(t, space.Close()) })
	plan := kernelnet.Plan{Network: "lan", Underlay: kernelnet.Underlay{Address: netip.MustParseAddr("127.0.0.1")}}
	must(t, space.Do(func() error { return space.Build(t.Context(), plan) }))
	attach := func(mac kernelnet.MAC) *kernelnet.Card {
		tap, err := space.NewTap(1)
		must(t, err)
		network, err := kernelnet.Open(tap, plan.Network, nil)
		must(t, err)
		t.Cleanup(func() { must(t, network.Close()) })
		card, err := network.Attach(mac, kernelnet.Files{Tap: tap})
		must(t, err)
		t.Cleanup(func() { must(t, card.Close()) })
		return card
	}
	from, to := kernelnet.MAC{2, 1}, kernelnet.MAC{2, 2}
	sender, receiver := attach(from), attach(to)
	packet := slices.Concat(make([]byte, offload.HeaderBytes), to[:], from[:], make([]byte, 48))
	for range kernelnet.Depth + surplus {
		_, err := sender.Files().Tap[0].Write(packet)
		must(t, err)
	}
	return receiver
}

func TestGate_OpensOnlyWhenAllPacketsAreReadOrCounted(t *testing.T) {
	card := overflowed(t)
	for range kernelnet.Depth {
		if frames, err := card.ReadHeld(); len(frames) != 1 || card.TryOpen() {
			t.Fatalf("read %d frames (%v), diverted: %v; want one, and a closed gate", len(frames), err, card.Diverted())
		}
	}
	if lost, err := card.Recount(); lost != surplus || !card.TryOpen() {
		t.Errorf("lost %d (%v), diverted: %v; want %d, and an open gate", lost, err, card.Diverted(), surplus)
	}
}

func TestGate_CountsItsLossesWhenItIsForced(t *testing.T) {
	card, read := overflowed(t), 0
	lost, err := card.ReadOvertaken(card.ForceOpen(), func(frames [][]byte) { read += len(frames) })
	if must(t, err); read != kernelnet.Depth || lost != surplus || card.Diverted() {
		t.Errorf("read %d, lost %d, diverted: %v; want %d, %d, false", read, lost, card.Diverted(), kernelnet.Depth, surplus)
	}
}
