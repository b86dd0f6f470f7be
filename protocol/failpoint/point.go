// Package failpoint lets tests make a process die, stall or fail at named
// points in the code.
//
// The code calls Inject at each point:
//
//	if err := failpoint.Inject(ctx, failpoint.AgentAfterStop); err != nil {
//
// In an ordinary build this costs nothing: without the build tag failpoints,
// Inject is an empty function that the compiler removes. With the tag, a test
// can arm a point with Arm. To arm points of a new process, set the environment
// variable that cmd passes to ArmAll once at the start:
//
//	FERMATA_FAILPOINTS="nodeagent/after-stop=kill;coordinator/before-commit=delay(2s)@3"
//
// A file with the same text in an agent's state directory, or beside a coordinator's
// configuration file, arms points for the next start of that daemon only.
//
// A point has one of these actions:
//
//	error        Inject returns an error of this package
//	error(TEXT)  Inject returns an error with this text
//	delay(TIME)  Inject takes this much longer
//	kill         the process receives SIGKILL
//	term         the process receives SIGTERM, as from a service manager, and continues
//	stop         the process receives SIGSTOP: it stays alive, but does nothing
//	hang         Inject does not return until its context ends
//	hold(PATH)   Inject creates this file, and returns when the test has removed it
//
// With @N after an action, it happens only when the point is reached for the N-th time.
//
// The armed points are global to the process, because a point can be anywhere in
// the code.
package failpoint

import "slices"

// Env names the environment variable that cmd passes to ArmAll.
const Env = "FERMATA_FAILPOINTS"

// DirEnv names the environment variable with a directory through which a test arms points of a
// running process. The test writes a file there whose name is the process ID, with text as in
// Env. Each time the process reaches a point, it first looks for the file, removes it, and arms
// its points in place of those armed before.
const DirEnv = "FERMATA_FAILPOINTS_DIR"

// FileName is the name of the file that cmd passes to ArmFile when a daemon starts.
const FileName = "failpoints"

// Point names a place in the code, by its package and the event before or after it.
type Point string

// None is the zero Point. It cannot be armed.
const None Point = ""

// The points of a coordinator.
const (
	CoordinatorBeforeStore   Point = "coordinator/before-store"   // the round's record is not in etcd yet
	CoordinatorAfterStore    Point = "coordinator/after-store"    // the record is stored, nothing is sent
	CoordinatorAfterPrepare  Point = "coordinator/after-prepare"  // every member is ready
	CoordinatorAfterCut      Point = "coordinator/after-cut"      // every guest runs again
	CoordinatorAfterPersist  Point = "coordinator/after-persist"  // every image is durable
	CoordinatorBeforeCommit  Point = "coordinator/before-commit"  // the outcome record is not written yet
	CoordinatorAfterCommit   Point = "coordinator/after-commit"   // committed, but no member knows
	CoordinatorBeforeAbort   Point = "coordinator/before-abort"   // the abort is not decided yet
	CoordinatorAfterAbort    Point = "coordinator/after-abort"    // aborted, but no member knows
	CoordinatorAfterFinish   Point = "coordinator/after-finish"   // one member knows the outcome
	CoordinatorAfterElection Point = "coordinator/after-election" // leader, but nothing recovered yet
	CoordinatorAfterCheck    Point = "coordinator/after-check"    // start, restart: all checked, nothing stored
	CoordinatorAfterRecord   Point = "coordinator/after-record"   // start, restart, stop: stored, no guest ended
	CoordinatorAfterDestroy  Point = "coordinator/after-destroy"  // start, restart, stop: guests of the earlier incarnation ended
	CoordinatorAfterCreate   Point = "coordinator/after-create"   // start, restart: guests created, none released
	CoordinatorAfterRelease  Point = "coordinator/after-release"  // start, restart: guests of one node released
	CoordinatorBeforeEnd     Point = "coordinator/before-end"     // start, restart, stop: done, but not recorded in etcd
)

// The points of a node agent, named after the steps of a round.
const (
	AgentAfterPrepare        Point = "nodeagent/after-prepare"         // the guests can be cut, Prepare is not answered
	AgentBeforeCut           Point = "nodeagent/before-cut"            // the agent was told to cut, no gate is closed
	AgentAfterGate           Point = "nodeagent/after-gate"            // gates closed; in a coloured cut, of one guest
	AgentAfterDrain          Point = "nodeagent/after-drain"           // no frame is on its way to the guest
	AgentAfterStop           Point = "nodeagent/after-stop"            // the guest is stopped
	AgentAfterSaveDevices    Point = "nodeagent/after-save-devices"    // the device state is saved
	AgentAfterSaveMemory     Point = "nodeagent/after-save-memory"     // the image of memory and disks is fixed
	AgentBeforeMark          Point = "nodeagent/before-mark"           // all guests are cut, no marker is sent
	AgentAfterMark           Point = "nodeagent/after-mark"            // the markers are sent
	AgentAfterCloseChannels  Point = "nodeagent/after-close-channels"  // all markers have arrived
	AgentAfterRecordChannels Point = "nodeagent/after-record-channels" // the channel state is kept
	AgentBeforeResume        Point = "nodeagent/before-resume"         // the image is complete; a barrier still holds
	AgentAfterResume         Point = "nodeagent/after-resume"          // the guests run, Cut is not answered
	AgentBeforePersist       Point = "nodeagent/before-persist"        // the guests run, nothing is in the repository
	AgentAfterPersist        Point = "nodeagent/after-persist"         // the image is durable, but not journaled
	AgentBeforeJournal       Point = "nodeagent/before-journal"        // the journal is not written yet, no answer is sent
	AgentAfterJournal        Point = "nodeagent/after-journal"         // the journal is written, no answer is sent
	AgentBeforeFinish        Point = "nodeagent/before-finish"         // the outcome is known, but not journaled
	AgentAfterFinish         Point = "nodeagent/after-finish"          // the outcome is journaled, Finish is not answered
	AgentAfterCreate         Point = "nodeagent/after-create"          // restart: one guest is created
	AgentBeforeRelease       Point = "nodeagent/before-release"        // restart: all guests are created
)

// The points in the live capture of a disk. A round reaches them once for each disk, or more often.
const (
	AgentAfterArmDisk    Point = "nodeagent/after-arm-disk"    // QEMU has the filter of one disk, but does not use it
	AgentAfterFixDisk    Point = "nodeagent/after-fix-disk"    // the guest is stopped, and one disk has its filter
	AgentAfterOpenDisk   Point = "nodeagent/after-open-disk"   // QEMU exports one disk as it was at the cut
	AgentBeforeReadDisk  Point = "nodeagent/before-read-disk"  // the agent is about to read a part of a disk
	AgentBeforeCloseDisk Point = "nodeagent/before-close-disk" // the agent is about to remove the filter of a disk
)

// DiskPoints lists the points in the live capture of a disk, in their order.
func DiskPoints() []Point {
	return []Point{AgentAfterArmDisk, AgentAfterFixDisk, AgentAfterOpenDisk, AgentBeforeReadDisk, AgentBeforeCloseDisk}
}

// The points in the life of a lazy disk. An agent reaches them once for each file.
const (
	AgentAfterServeDisk   Point = "nodeagent/after-serve-disk"   // the filler serves a file; QEMU is not started
	AgentBeforeSwitchDisk Point = "nodeagent/before-switch-disk" // all files are complete; QEMU still uses the filler
	AgentAfterSwitchDisk  Point = "nodeagent/after-switch-disk"  // QEMU uses a file directly; the filler has its job
)

// LazyPoints lists the points in the life of a lazy disk, in their order.
func LazyPoints() []Point {
	return []Point{AgentAfterServeDisk, AgentBeforeSwitchDisk, AgentAfterSwitchDisk}
}

// The points of a transient checkpoint and its drain.
const (
	AgentBeforeReplicate   Point = "nodeagent/before-replicate"      // the image is only in the node's own tier
	AgentBeforeKeepPart    Point = "nodeagent/before-keep-part"      // the partner has the packs, but not the part
	AgentBeforeDrainPart   Point = "nodeagent/before-drain-part"     // nothing of the part is in the repository
	AgentAfterDrainPart    Point = "nodeagent/after-drain-part"      // the part is durable there, no answer is sent
	CoordinatorBeforeDrain Point = "coordinator/before-drain-commit" // all parts are durable, there is no manifest
	CoordinatorAfterDrain  Point = "coordinator/after-drain-commit"  // there is a manifest, but etcd does not know
)

// TierPoints lists the points of a transient checkpoint and its drain, in their order.
func TierPoints() []Point {
	return []Point{
		AgentBeforeReplicate, AgentBeforeKeepPart, AgentBeforeDrainPart, AgentAfterDrainPart,
		CoordinatorBeforeDrain, CoordinatorAfterDrain,
	}
}

// NeedsTier reports whether only transient checkpoints reach p.
func (p Point) NeedsTier() bool { return slices.Contains(TierPoints(), p) }

// NeedsDisks reports whether only guests with disks reach p.
func (p Point) NeedsDisks() bool {
	return slices.Contains(DiskPoints(), p) || slices.Contains(LazyPoints(), p)
}

// Points lists every point that can be armed.
func Points() []Point {
	return slices.Concat([]Point{
		CoordinatorBeforeStore, CoordinatorAfterStore, CoordinatorAfterPrepare, CoordinatorAfterCut,
		CoordinatorAfterPersist, CoordinatorBeforeCommit, CoordinatorAfterCommit, CoordinatorBeforeAbort,
		CoordinatorAfterAbort, CoordinatorAfterFinish, CoordinatorAfterElection, CoordinatorAfterCheck,
		CoordinatorAfterRecord, CoordinatorAfterDestroy, CoordinatorAfterCreate, CoordinatorAfterRelease,
		CoordinatorBeforeEnd,
		AgentAfterPrepare, AgentBeforeCut, AgentAfterGate, AgentAfterDrain, AgentAfterStop, AgentAfterSaveDevices,
		AgentAfterSaveMemory, AgentBeforeMark, AgentAfterMark, AgentAfterCloseChannels,
		AgentAfterRecordChannels, AgentBeforeResume, AgentAfterResume, AgentBeforePersist, AgentAfterPersist,
		AgentBeforeJournal, AgentAfterJournal, AgentBeforeFinish, AgentAfterFinish, AgentAfterCreate,
		AgentBeforeRelease,
	}, DiskPoints(), LazyPoints(), TierPoints())
}
