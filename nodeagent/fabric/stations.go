package fabric

import (
	"container/list"
	"time"

	"fermata/nodeagent/fabric/frame"
)

// Limits on the addresses that a network learns. Bound addresses do not count.
const (
	// stationAge is how long a learnt address stays valid after its last frame: the
	// default of IEEE 802.1D.
	stationAge = 300 * time.Second
	// maxBehindPort bounds the addresses learnt behind one NIC. They belong to virtual
	// machines or containers inside the guest, of which a large host runs several
	// hundred. A table of that size takes about 200 KiB.
	maxBehindPort = 1024
	// maxBehindTrunk bounds the addresses learnt behind the uplink, or behind one
	// other node, either of which may lead to many stations.
	maxBehindTrunk = 8192
)

// station is the place to which frames for an address go: a local port, the uplink or
// another node.
type station struct {
	port    *Port  // nil: not a local guest
	outside bool   // behind the uplink
	node    string // the other node, if neither port nor outside is set
}

// room returns how many addresses may be learnt behind a station.
func (s station) room() int {
	if s.port != nil {
		return maxBehindPort
	}
	return maxBehindTrunk
}

// stations is the address table of one network.
//
// The address of each NIC in the specification is bound to the NIC's port or to its node. A
// binding does not age, and no frame moves it. The table learns every other unicast address
// from its frames: its station is the one that the last of them came from. A guest may
// therefore use more than its own address (one that its administrator set, that of a virtual
// router, those of machines inside it), and these addresses may move. The number of addresses
// learnt behind one station is bounded: a new one evicts the one that was silent for longest.
// A station that invents addresses thus evicts only its own. Frames for an evicted address
// are flooded. A frame that claims a bound address elsewhere is still delivered, because bonded
// NICs share an address.
//
// Concurrency: guarded by network.mu.
type stations struct {
	bound  map[frame.MAC]station
	learnt map[frame.MAC]*list.Element // elements of the lists in behind
	behind map[station]*list.List      // lists of *sighting, the most recently seen first
}

// sighting is a learnt address.
type sighting struct {
	addr frame.MAC
	at   station
	seen time.Time // when its last frame came
}

func newStations() stations {
	return stations{
		bound:  map[frame.MAC]station{},
		learnt: map[frame.MAC]*list.Element{},
		behind: map[station]*list.List{},
	}
}

// bind binds an address to a station.
func (t *stations) bind(addr frame.MAC, at station) {
	t.forget(addr)
	t.bound[addr] = at
}

// lookup returns the station of an address. It returns false if the address is unknown or
// has aged out.
func (t *stations) lookup(addr frame.MAC, now time.Time) (station, bool) {
	if at, ok := t.bound[addr]; ok {
		return at, true
	}
	e, ok := t.learnt[addr]
	if !ok {
		return station{}, false
	}
	s := e.Value.(*sighting)
	return s.at, now.Sub(s.seen) < stationAge
}

// learn records that a frame with source address addr came from a station. It returns false
// if the address is bound to another station, so that the frame is spoofed.
func (t *stations) learn(addr frame.MAC, from station, now time.Time) bool {
	if addr.IsGroup() {
		return true
	}
	if at, ok := t.bound[addr]; ok {
		return at == from
	}
	if e, ok := t.learnt[addr]; ok {
		s := e.Value.(*sighting)
		if s.at == from {
			s.seen = now
			t.behind[from].MoveToFront(e)
			return true
		}
		t.forget(addr)
	}
	row := t.behind[from]
	if row == nil {
		row = list.New()
		t.behind[from] = row
	}
	if row.Len() >= from.room() {
		t.forget(row.Back().Value.(*sighting).addr)
	}
	t.learnt[addr] = row.PushFront(&sighting{addr: addr, at: from, seen: now})
	return true
}

// forget drops a learnt address.
func (t *stations) forget(addr frame.MAC) {
	e, ok := t.learnt[addr]
	if !ok {
		return
	}
	delete(t.learnt, addr)
	t.behind[e.Value.(*sighting).at].Remove(e)
}

// drop removes a station and every address learnt behind it or bound to it.
func (t *stations) drop(at station) {
	if row := t.behind[at]; row != nil {
		for e := row.Front(); e != nil; e = e.Next() {
			delete(t.learnt, e.Value.(*sighting).addr)
		}
		delete(t.behind, at)
	}
	for addr, s := range t.bound {
		if s == at {
			delete(t.bound, addr)
		}
	}
}
