package guest

import (
	"context"
	"fmt"
	"strings"
	"time"

	"fermata/nodeagent/hostfile"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

// Owner contains everything about an existing guest that depends on who started its QEMU. It has one
// implementation for guests that an agent has launched, and one for adopted guests. Package lifecycle
// has the counterpart for creating and destroying guests.
type Owner interface {
	// Output returns the paths of the output files of the guest's console and its QEMU, if this node
	// manages them. The agent need not have a connection to the guest.
	Output() []string
	// Size returns the memory and the number of processors of a complete guest.
	Size() (memoryBytes uint64, vcpus uint32)
	// StillTrackable returns an error if the machine has changed so that its writes can no longer
	// be tracked.
	//
	// Deprecated: ask the machine itself with Trackable.
	StillTrackable(ctx context.Context) error
	// BorrowDisks returns the disks whose content a checkpoint must contain. The round may use them
	// until it calls Machine.EndFlushes.
	BorrowDisks(ctx context.Context) ([]Disk, error)

	// retryDue reports whether the agent should now try to resume the stalled guest.
	retryDue(s *stall) bool
	// noSpaceReason explains why a disk has found no space.
	noSpaceReason(disk string) string
	// stallAdvice returns what the operator can do for the stalled guest.
	stallAdvice(s *stall) string
}

// Disk is a disk that a guest writes to.
type Disk struct {
	Name string
	// Overlay is the file that receives the writes, if a copy of it is enough for a restart.
	Overlay string
}

// DiskBudget bounds how long the agent waits until an adopted QEMU has removed what a checkpoint has
// added to its disks.
const DiskBudget = 10 * time.Second

// Adopted reports whether somebody other than an agent has started the guest. It is meant for
// reports; behaviour that depends on it belongs in Owner.
func (g *Guest) Adopted() bool { return g.Spec.GetAdopt() != "" }

// Owner returns the implementation for this guest.
func (g *Guest) Owner() Owner {
	if g.Adopted() {
		return adopted{g}
	}
	return launched{g}
}

// launched is a guest that an agent has started. Its machine always matches its specification.
type launched struct{ *Guest }

// Output implements Owner.
func (g launched) Output() []string { return qemu.OutputPaths(g.Dir) }

// Size implements Owner.
func (g launched) Size() (uint64, uint32) { return g.Spec.MemoryBytes, g.Spec.Vcpus }

// StillTrackable implements Owner. The guest may have started virtual machines of its own.
func (g launched) StillTrackable(ctx context.Context) error { return g.Machine.Trackable(ctx) }

// BorrowDisks implements Owner.
func (g launched) BorrowDisks(context.Context) (disks []Disk, err error) {
	for _, d := range g.Spec.Disks {
		if !d.ReadOnly {
			disks = append(disks, Disk{Name: d.Name, Overlay: hostfile.OverlayPath(g.Dir, d.Name)})
		}
	}
	return disks, nil
}

func (g launched) retryDue(s *stall) bool { return s.due(g.Guest) }

func (g launched) noSpaceReason(disk string) string {
	free := roomFor(g.Guest)
	for _, spec := range g.Spec.Disks {
		if spec.Name == disk && spec.QuotaBytes > 0 && free > roomLeft {
			return fmt.Sprintf(quotaReached+" %d MiB is used up", spec.QuotaBytes>>20)
		}
	}
	return fmt.Sprintf("no space left on the file system of %s (%d KiB free)", g.Dir, free>>10)
}

func (g launched) stallAdvice(s *stall) string {
	switch {
	case s.outage != nil:
		return "the guest continues by itself when the file is back, also after a remount"
	case s.spoilt:
		return fmt.Sprintf("QEMU does not recover from that, so repair the storage of %s or make room on it, "+
			"and use `fermata rollback %s`", g.Dir, g.Cluster)
	case !s.failed && s.class != fault.NoSpace:
		return "repair the disk, and the agent resumes the guest; the node's log has details"
	case s.failed, strings.Contains(s.reason, quotaReached):
		return fmt.Sprintf("use `fermata rollback %s` to go back to a checkpoint", g.Cluster)
	default:
		return "free some space there, and the guest continues by itself"
	}
}

// adopted is a guest that somebody else has started. Its owner manages its output, resumes it after
// a disk error, and may add devices at any time.
type adopted struct{ *Guest }

// Output implements Owner.
func (adopted) Output() []string { return nil }

// Size implements Owner.
func (g adopted) Size() (uint64, uint32) {
	found := g.Machine.State().Config
	return found.MemoryBytes, uint32(found.VCPUs)
}

// StillTrackable implements Owner.
func (g adopted) StillTrackable(ctx context.Context) error { return g.Machine.Trackable(ctx) }

// BorrowDisks implements Owner.
func (g adopted) BorrowDisks(ctx context.Context) (disks []Disk, err error) {
	found, err := g.Machine.Disks().Borrow(ctx)
	for _, d := range found {
		disks = append(disks, Disk{Name: d.Name})
	}
	return disks, MachineFault(err)
}

func (adopted) retryDue(*stall) bool { return false }

func (adopted) noSpaceReason(string) string { return "no space left for its image" }

func (g adopted) stallAdvice(s *stall) string {
	if s.failed {
		return fmt.Sprintf("whoever started the guest must reset or resume it, or replace its QEMU for `fermata restart %s`; "+
			"if it has powered off for good, end its QEMU", g.Cluster)
	}
	return "repair the disk; whoever started the guest must then resume it"
}
