// Package guest keeps track of the guests on this node. It stores what the agent knows about each
// guest and which coordinator the agent obeys. It notices guests that end by themselves or stall,
// and serves the port on which programs in a guest exclude memory from checkpoints.
//
// Lock order (outermost first): the turn of a Cluster, that of a Guest, Host.mu, Cluster.mu. The mutexes
// are never held across a call that can block, with one exception: journal records are written
// under Cluster.mu, so that the journal and the state that others see change in the same order.
// Neither the owner of a round nor its worker takes Cluster.mu while guests are paused.
package guest

import (
	"sync/atomic"

	"fermata/nodeagent/hooks"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/internal/names"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/vmm/qemu"
)

// Guest is one guest. While it is one of its Cluster's complete guests, its exported fields are
// immutable. Before and after that, only the holder of the cluster's turn may access them, except
// Cluster, Spec, Dir, Epoch, Pinning and Process, which never change.
type Guest struct {
	Cluster  string
	Spec     *api.GuestSpec
	Dir      string // runtime directory
	Boot     BootFiles
	Machine  Machine        // every complete guest has one; for other guests, see Attach
	Process  qemu.State     // an earlier agent's record of the guest's process, for Attach
	NICs     []*api.NICSpec // NICs on the fabric
	Injected uint64         // number of recorded frames injected when the guest was restored
	Lacked   journal.Lacked // memory blocks missing when the guest was restored
	Load     *api.GuestLoad // how the present agent has restored the guest, or nil
	Epoch    uint64         // epoch in which the guest's incarnation began
	Origin   Origin
	Pinning  qemu.Pinning

	Unbootable string // why its firmware finds nothing to boot; known only to the agent that has launched it

	Bases          hostfile.Bases  // images below the guest's disks
	ExcludedMemory *ExcludedMemory // nil until Machine is set
	Hooks          *hooks.Hooks    // every complete guest has them

	// Others may set these at any time:
	Arrived atomic.Pointer[api.MemoryArrival] // nil unless memory was restored lazily, and has arrived
	Image   atomic.Pointer[api.GuestImage]    // the last one that was made of the machine, or restored into it

	struck      struck      // see Marks and TakeTurn
	incarnation incarnation // see Over and Replaced

	pages atomic.Pointer[pages.Guest]  // see Pages
	reads atomic.Pointer[pendingReads] // see HungRead

	endTool  func() // stops serving the guest's tool; nil if it has none
	endWatch func() // stops what Watch started; nil if it is not running

	// Cluster.mu guards these:
	state   guestState      // only Cluster.move changes it
	stall   *stall          // why a stalled guest stands still
	ending  *journal.Ending // how an ended or dead guest has ended
	watched <-chan struct{} // closed when the goroutine of Watch has ended; nil before Watch
}

// Origin says how the present agent came to have a guest.
type Origin int

const (
	Started   Origin = iota // it has launched or adopted the guest
	Restored                // it has restored the guest from a checkpoint
	Inherited               // it has found the guest of an earlier agent
)

// BootFiles are the paths from which QEMU loads a kernel and its RAM disk. They are empty if the
// guest boots from a disk. Seed is the disk for cloud-init, or empty.
type BootFiles struct{ Kernel, Initrd, Seed string }

// CheckName refuses an invalid name of a cluster, guest, card or disk. Names become file names and
// link labels. what is the kind of object, for the error.
func CheckName(what, name string) error {
	return names.Check(what, name)
}
