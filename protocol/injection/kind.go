// Package injection says what a valid api.Fault is. It has the kinds of faults, the keys with which flags and campaign
// files describe them, and the links that a partition cuts. It does no I/O.
package injection

import (
	"slices"
	"strings"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// The kinds of faults.
const (
	Partition = "partition"
	Drop      = "drop"
	Delay     = "delay"
	Hold      = "hold"
	Reorder   = "reorder"
	Duplicate = "duplicate"
	Corrupt   = "corrupt"
	Bandwidth = "bandwidth"
	Kill      = "kill"
	PowerCut  = "power-cut"
	Pause     = "pause"
	Slow      = "slow"
	Reset     = "reset"
	Flip      = "flip"
	Clock     = "clock"
	DiskError = "disk-error"
	DiskStall = "disk-stall"
	DiskSlow  = "disk-slow"

	Freeze     = "freeze"
	DiskWatch  = "disk-watch"
	LoseWrites = "lose-writes"

	KillProcess = "kill-process"
)

// The ways in which a power cut tears unflushed writes. Each says what survives.
const (
	TearPrefix  = "prefix"  // the oldest writes
	TearWrites  = "writes"  // each whole write, or nothing of it
	TearSectors = "sectors" // each sector, or not
	TearAny     = "any"     // one of these three ways
)

// The limits of a fault.
const (
	MaxTime = 24 * time.Hour // for which it lasts
	MaxBits = 4096           // that it flips in one guest
	// MaxRequests bounds skip + count / probability of a disk-error. QEMU needs a rule for each of these requests.
	MaxRequests = 500
	// MaxWrites bounds the unflushed writes that a power cut keeps for one guest.
	MaxWrites = 1024
)

// Place is where a fault strikes.
type Place int

// The places.
const (
	Wire Place = iota + 1
	Guest
	Disk
)

// Kind describes a kind of fault.
type Kind struct {
	Name    string
	Place   Place
	Summary string
	Needs   []string // keys that it must have
	Takes   []string // keys that it may have, besides guests and seed
}

// Lasts reports whether a fault of this kind needs a duration. Without one, a fault happens once, and is not undone.
func (k Kind) Lasts() bool { return slices.Contains(k.Needs, "for") }

// Has reports whether a fault of this kind may have the key.
func (k Kind) Has(key string) bool {
	return key == "guests" || key == "seed" || slices.Contains(k.Needs, key) || slices.Contains(k.Takes, key)
}

// Kinds returns all kinds, in the order of the manual.
func Kinds() []Kind {
	const match, sample = "to one-way network protocol port ", "probability count skip "
	kind := func(name string, p Place, needs, takes, summary string) Kind {
		return Kind{Name: name, Place: p, Summary: summary, Needs: strings.Fields(needs), Takes: strings.Fields(takes)}
	}
	return []Kind{
		kind(Partition, Wire, "for", match+"shape", "cut guests off from each other"),
		kind(Drop, Wire, "for", match+sample, "lose frames"),
		kind(Delay, Wire, "for delay", match+sample+"jitter", "deliver frames late"),
		kind(Hold, Wire, "for", match+sample, "keep frames until the fault ends"),
		kind(Reorder, Wire, "for", match+sample+"delay", "let later frames overtake"),
		kind(Duplicate, Wire, "for", match+sample, "deliver frames twice"),
		kind(Corrupt, Wire, "for", match+sample, "flip a bit in frames"),
		kind(Bandwidth, Wire, "for rate", match, "limit the speed of each link"),
		kind(Kill, Guest, "guests for", "", "stop at once; boot when the fault ends"),
		kind(KillProcess, Guest, "guests for", "", "kill the program of a container"),
		kind(PowerCut, Guest, "guests for", "after torn tear keep-writes", "kill, and lose unflushed writes"),
		kind(Pause, Guest, "guests for", "", "stop; continue when the fault ends"),
		kind(Freeze, Guest, "guests for", "", "pause, but let the clocks run"),
		kind(Slow, Guest, "guests for speed", "", "run for only a share of the time"),
		kind(Reset, Guest, "guests", "", "press the reset button"),
		kind(Flip, Guest, "guests", "count memory", "flip bits of memory"),
		kind(Clock, Guest, "guests step", "for", "step the clock, through the guest agent"),
		kind(DiskError, Disk, "guests for", sample+"disk io", "fail requests with EIO"),
		kind(DiskStall, Disk, "guests for", "disk io", "keep requests until the fault ends"),
		kind(DiskSlow, Disk, "guests for", "disk io rate iops", "limit the speed of disks"),
		kind(DiskWatch, Disk, "guests for", "", "record writes for later power cuts"),
		kind(LoseWrites, Disk, "guests writes", "", "choose what a power cut has lost"),
	}
}

// KindOf returns the kind with a name.
func KindOf(name string) (Kind, error) {
	var names []string
	for _, k := range Kinds() {
		if k.Name == name {
			return k, nil
		}
		names = append(names, k.Name)
	}
	hint := text.DidYouMean(name, names)
	if hint == "" {
		hint = "the kinds are " + strings.Join(names, ", ")
	}
	return Kind{}, fault.WithHint(fault.New(fault.Invalid, "%q is no kind of fault", text.Clip(name, 64)), hint)
}

// PlaceOf returns where f strikes, or 0 if its kind is unknown.
func PlaceOf(f *api.Fault) Place {
	k, _ := KindOf(f.GetKind()) // the zero Kind has no place
	return k.Place
}
