package kernelnet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"fermata/internal/offload"
	"fermata/internal/rawfd"
	"fermata/protocol/wait"
)

// Sluice is the gate of a card on a site's bridge. It keeps frames from the card's tap while the guest is being
// stopped, so that the first one after the stop is a plug; see inlet.Plug. Its program stays at the tap, and lets all
// packets pass when this process no longer renews a deadline.
//
// Concurrency: not safe for use by several goroutines.
type Sluice struct {
	hold *Outlet // what is written to it enters the guest's tap, past the gate
	slot slot
	lost uint64
	slow bool
	late bool

	endRenewals func() // nil while the gate is open
}

// sluiceUntil follows cardGate in the slot of a sluice. It is the deadline, by CLOCK_MONOTONIC.
const sluiceUntil field = 8

// sluiceLease is how long a gate stays shut for a process that has died or hangs.
const sluiceLease = time.Second

// ReadyForSluice prepares a tap before its guest runs, so that NewSluice loses no packet. Linux drops all packets for a
// device while it changes the length of its queue or adds a qdisc (dev_deactivate in net/sched/sch_generic.c).
func ReadyForSluice(tap Tap) error {
	space, err := SpaceOf(tap)
	if err != nil {
		return err
	}
	_, _, err = space.readyForSluice(tap)
	return errors.Join(err, space.Close())
}

// readyForSluice returns the tap's device. It changes nothing if that is ready.
func (s *Space) readyForSluice(tap Tap) (card netlink.Link, changed bool, err error) {
	if card, err = s.device(tap[0]); err != nil {
		return nil, false, err
	}
	if err := s.refuseIngressQdisc(card); err != nil {
		return nil, false, err
	}
	const spare = 64 // Linux frees the places of a tap in batches (linux/ptr_ring.h)
	short := card.Attrs().TxQLen < Depth+spare
	if short {
		if err := s.netlink.LinkSetTxQLen(card, Depth+spare); err != nil {
			return nil, false, fmt.Errorf("make room for a plug and all held packets: %w", err)
		}
	}
	added, err := addHooks(s.netlink, card)
	return card, short || added, err
}

// refuseIngressQdisc looks for the qdisc that takes the place of clsact. It would apply the sluice's program to the
// frames that the guest sends.
func (s *Space) refuseIngressQdisc(card netlink.Link) error {
	qdiscs, err := s.netlink.QdiscList(card)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return fmt.Errorf("list the qdiscs of %s: %w", card.Attrs().Name, err)
	}
	if slices.ContainsFunc(qdiscs, func(q netlink.Qdisc) bool { return q.Type() == "ingress" }) {
		return fmt.Errorf("%s has the qdisc ingress; give it clsact instead", card.Attrs().Name)
	}
	return nil
}

// NewSluice gives a tap with one queue an open sluice, in place of an earlier one. It does not keep the tap.
func NewSluice(tap Tap) (_ *Sluice, err error) {
	space, err := SpaceOf(tap)
	if err != nil {
		return nil, err
	}
	defer space.Close()
	card, late, err := space.readyForSluice(tap)
	if err != nil {
		return nil, err
	}
	slots, err := newSlots(1)
	if err != nil {
		return nil, fmt.Errorf("make a BPF map: %w", err)
	}
	defer slots.Close() // the program and the mapping keep it
	s := &Sluice{late: late}
	if s.slot.table, err = mapTable(slots); err != nil {
		return nil, err
	}
	s.hold, err = space.newOutlet("fermatah%d", func(hold netlink.Link) error {
		if err := onlyDivertedProgram().attach(space.netlink, hold, netlink.HANDLE_MIN_EGRESS, 1); err != nil {
			return err
		}
		back := newProgram()
		back.do(asm.Mov.Imm(asm.R1, int32(card.Attrs().Index)))
		back.redirect()
		if err := back.attach(space.netlink, hold, netlink.HANDLE_MIN_INGRESS, 1); err != nil {
			return err
		}
		return sluiceProgram(slots, int32(hold.Attrs().Index)).attach(space.netlink, card, netlink.HANDLE_MIN_EGRESS, 1)
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// CameLate reports whether NewSluice had to prepare the tap. Not every kernel counts the packets that this has cost.
func (s *Sluice) CameLate() bool { return s.late }

// divertedPriority stamps the packets that a sluice diverts.
const divertedPriority = 0x02fe5e00

func sluiceProgram(slots *ebpf.Map, hold int32) *program {
	const slot = asm.R7
	p := newProgram()
	p.do(asm.StoreImm(asm.RFP, stackScratch, 0, asm.Word))
	p.lookUp(slots, stackScratch, "pass")
	p.do(asm.Mov.Reg(slot, asm.R0),
		asm.LoadMem(asm.R0, slot, cardGate, asm.DWord), asm.JEq.Imm(asm.R0, 0, "pass"),
		asm.LoadMem(asm.R0, packet, skbIngress, asm.Word), asm.JEq.Imm(asm.R0, hold, "pass"),
		asm.FnKtimeGetNs.Call(), asm.LoadMem(asm.R1, slot, sluiceUntil, asm.DWord), asm.JGE.Reg(asm.R0, asm.R1, "pass"))
	p.count(slot, cardGate, gatePacket)
	p.do(asm.Mov.Imm(asm.R0, divertedPriority), asm.StoreMem(packet, skbPriority, asm.R0, asm.Word),
		asm.Mov.Imm(asm.R1, hold))
	p.redirect()
	p.at("pass").end(verdictNext)
	return p
}

// onlyDivertedProgram drops what the node itself sends on each of its devices, such as router solicitations.
func onlyDivertedProgram() *program {
	p := newProgram()
	p.do(asm.LoadMem(asm.R0, packet, skbPriority, asm.Word), asm.JEq.Imm(asm.R0, divertedPriority, "pass"))
	p.end(verdictDrop)
	p.at("pass").end(verdictNext)
	return p
}

func monotonic() int64 {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // every kernel has this clock
	return now.Nano()
}

// Shut closes the gate, and waits until the frames of the tap are in the guest's memory. The caller must call Open,
// also after an error.
func (s *Sluice) Shut(ctx context.Context, tap Tap) error {
	if err := s.discard(); err != nil {
		return err
	}
	renew := func() { s.slot.store(sluiceUntil, monotonic()+sluiceLease.Nanoseconds()) }
	renew()
	s.slot.store(cardGate, gateWanted)
	shut, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var renewals sync.WaitGroup
	renewals.Go(func() {
		for wait.For(shut, sluiceLease/8) == nil && !s.expired() {
			renew()
		}
	})
	s.endRenewals = func() {
		cancel()
		renewals.Wait()
		s.endRenewals = nil
	}
	err := tap.drain(ctx, s.plug)
	s.slow = err != nil
	return err
}

func (s *Sluice) expired() bool { return monotonic() >= s.slot.load(sluiceUntil) }

// IsShut reports whether Open is due.
func (s *Sluice) IsShut() bool { return s.endRenewals != nil }

// WasSlow reports whether the last Shut has given up waiting.
func (s *Sluice) WasSlow() bool { return s.slow }

func (s *Sluice) plug() error {
	return s.pass(append(make([]byte, offload.HeaderBytes), sentinel(0)...))
}

// pass does not learn whether the guest's tap had room. That tap counts what it drops.
func (s *Sluice) pass(packet []byte) error {
	return rawfd.With(s.hold.file, func(fd int) error {
		_, err := unix.Write(fd, packet)
		return os.NewSyscallError("write to a hold tap", err)
	})
}

// Open plugs the tap, passes the diverted packets on in their order, and opens the gate. It drops those that others
// would overtake: after the deadline, or if the senders are faster. It does nothing if the gate is open.
func (s *Sluice) Open() error {
	if !s.IsShut() {
		return nil
	}
	err := errors.Join(s.plug(), s.catchUp())
	s.endRenewals()
	s.slot.store(sluiceUntil, 0)
	return errors.Join(err, s.discard())
}

// catchUp cannot rely on the gate's count alone. That is too high if the hold tap was full, and too low if the kernel
// has split a packet for it.
func (s *Sluice) catchUp() error {
	var emptied time.Time
	for passed := 0; passed < 2*Depth && !s.expired(); {
		switch packet, err := s.hold.readPacket(); {
		case len(packet) > 0:
			s.slot.or(cardGate, gateWanted)
			if passed++; s.pass(packet) != nil { // Linux does not take back each packet that it has given
				s.lost++
			}
			s.slot.add(cardGate, -gatePacket)
		case err != nil, s.tryOpen():
			return err
		case emptied.IsZero():
			emptied = time.Now()
		case time.Since(emptied) > QuietTime:
			return nil
		}
	}
	return nil
}

// tryOpen looks again a moment later, because a program may have found the gate closed just before it opened. A sleep
// would add a millisecond to the pause.
func (s *Sluice) tryOpen() bool {
	if gate := s.slot.load(cardGate); gate > gateWanted || !s.slot.exchange(cardGate, gate, 0) {
		return false
	}
	for opened := time.Now(); time.Since(opened) < minPoll; {
		runtime.Gosched()
	}
	unread, _ := s.hold.Unread() // discard meets the same error
	return !unread && s.slot.load(cardGate) == 0
}

// discard counts and drops the packets that were diverted, but not passed on.
func (s *Sluice) discard() error {
	for read := int64(0); ; read++ {
		if packet, err := s.hold.readPacket(); len(packet) == 0 {
			gate := s.slot.load(cardGate)
			s.slot.add(cardGate, -gate)
			s.lost += uint64(max(gate/gatePacket, read))
			return err
		}
	}
}

// Lost returns how many packets the sluice has dropped.
func (s *Sluice) Lost() uint64 { return s.lost }

// Close removes the hold tap. A gate that is shut then drops all packets until its deadline.
func (s *Sluice) Close() error {
	if s.IsShut() {
		s.endRenewals()
	}
	return s.hold.file.Close()
}
