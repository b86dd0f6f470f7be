package kernelnet

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// A later build finds the maps of an earlier one, so their layout is a format. Their names end with its version.
const (
	routesName = "fermata_routes1"
	slotsName  = "fermata_slots1"
)

// maxCards bounds the cards that one node ever attaches to one incarnation of a network: four for each of the most
// guests that it can have.
const maxCards = 4096

// MAC is the address of a card, and the key of its route.
type MAC = [6]byte

// route says where a card is.
type route struct {
	Device uint32  // index of its tap, or of the VXLAN device
	Hold   uint32  // index of its hold tap; 0: a peer has the card
	Slot   uint32  // of the card, or of that peer
	Peer   [4]byte // that peer's address
}

// field is an offset in a route, a slot or a packet's context.
type field = int16

const (
	routeDevice field = 4 * iota
	routeHold
	routeSlot
	routePeer
	routeBytes
)

// slotBytes is a cache line. Slot 0 is the network's own. Those of the peers follow in the order of their names, and
// then those of the cards.
const slotBytes = 64

// networkCards counts the slots that cards have taken.
const networkCards field = 0

// The fields of a peer. They count frames as they are on a wire, which segmenting and merging do not change.
const (
	peerSent     field = 8 * iota
	peerReceived       // each of these has passed a gate, or is counted in one
	peerForgiven       // those that had not arrived at the last cut
)

// The fields of a card. They count packets.
const (
	cardGate      field = 8 * iota // see the documentation of the package
	cardSent                       // by the guest, on the kernel's path
	cardDelivered                  // through the open gate
	cardExcused                    // drops of the guest's tap that are no loss of this incarnation
	cardTraced                     // not 0: the side tap gets a copy of each packet that takes the kernel's path
	cardCopies                     // that the switch has not read yet
	cardUncopied                   // because there were too many of those
)

// The parts of cardGate.
const (
	gateWanted = 1
	gatePacket = 2
)

// maps are those of one network.
type maps struct{ routes, slots *ebpf.Map }

func newMaps(peers, peerCards int) (m maps, err error) {
	m.routes, err = ebpf.NewMap(&ebpf.MapSpec{
		Name: routesName, Type: ebpf.Hash, KeySize: uint32(len(MAC{})), ValueSize: uint32(routeBytes),
		MaxEntries: uint32(peerCards + maxCards), Flags: unix.BPF_F_NO_PREALLOC,
	})
	if err == nil {
		m.slots, err = newSlots(1 + peers + maxCards)
	}
	if err != nil {
		return maps{}, errors.Join(fmt.Errorf("make a BPF map: %w", err), m.close())
	}
	return m, nil
}

func newSlots(count int) (*ebpf.Map, error) {
	return ebpf.NewMap(&ebpf.MapSpec{
		Name: slotsName, Type: ebpf.Array, KeySize: 4, ValueSize: slotBytes,
		MaxEntries: uint32(count), Flags: unix.BPF_F_MMAPABLE,
	})
}

// findMaps returns the maps of the program at a VXLAN device.
func findMaps(h *netlink.Handle, tunnel netlink.Link) (m maps, err error) {
	ids, err := mapsAt(h, tunnel)
	for _, id := range ids {
		err = errors.Join(err, m.take(id))
	}
	if err == nil && (m.routes == nil || m.slots == nil) {
		err = errors.New("they are missing, or of a later release")
	}
	if err != nil {
		return maps{}, errors.Join(fmt.Errorf("find the BPF maps: %w", err), m.close())
	}
	return m, nil
}

func mapsAt(h *netlink.Handle, device netlink.Link) ([]ebpf.MapID, error) {
	filters, err := h.FilterList(device, netlink.HANDLE_MIN_INGRESS)
	if err != nil || len(filters) == 0 {
		return nil, err
	}
	filter, ours := filters[0].(*netlink.BpfFilter)
	if !ours {
		return nil, nil
	}
	program, err := ebpf.NewProgramFromID(ebpf.ProgramID(filter.Id))
	if err != nil {
		return nil, err
	}
	info, err := program.Info()
	if err := errors.Join(err, program.Close()); err != nil {
		return nil, err
	}
	ids, _ := info.MapIDs()
	return ids, nil
}

func (m *maps) take(id ebpf.MapID) error {
	found, err := ebpf.NewMapFromID(id)
	if err != nil {
		return err
	}
	switch info, err := found.Info(); {
	case err == nil && info.Name == routesName:
		m.routes = found
	case err == nil && info.Name == slotsName:
		m.slots = found
	default:
		return errors.Join(err, found.Close())
	}
	return nil
}

func (m maps) close() error { return errors.Join(m.routes.Close(), m.slots.Close()) }
