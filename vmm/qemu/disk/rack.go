package disk

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sync/semaphore"

	"fermata/vmm"
	"fermata/vmm/qmp"
)

// Names of what faults need in QEMU and next to Config.Socket: the prefix, the number of the disk, and a part.
const (
	faultPrefix = "fermata-fault"

	top    = "-top"    // relay
	middle = "-middle" // relay
	floor  = "-floor"  // relay, and an export of it
)

// rack is the place of the filters with which faults change a disk's requests:
//
//	device ── top ── (failing) ── middle ── (watch) ── floor ── (filter of a snapshot) ── disk
//
// A filter is put in and taken out by switching the relay above it. So a fixed list of commands ends a fault, whatever
// else has happened since it began. Snapshots work below the floor, and no fault strikes their requests. A disk has
// the relays only while it has a filter.
//
// A rack is a view of one disk. It is valid while its user holds the locks that withRack takes.
type rack struct {
	disks *Disks
	disk  Disk
	id    string
	block blockInfo // of the device, whose node may be top
	graph graph
}

// faults is what we remember about the faults of a machine's disks. QEMU knows everything else.
//
// Lock order: Disks.changing, rewiring, mu.
type faults struct {
	// rewiring is held completely to change a rack, and with weight 1 to fix the instant of a snapshot.
	rewiring *semaphore.Weighted
	drivers  map[string]bool // guarded by Disks.changing; the results of hasDriver
	stalled  map[string]int  // guarded by Disks.changing; Disks.snapshots when the latest Stall of a disk began

	mu      sync.Mutex
	racked  map[string]bool // guarded by mu; names of the disks that may have a rack
	limited map[string]bool // guarded by mu; names of the disks whose requests may be held back
}

// allOfRewiring exceeds the number of disks.
const allOfRewiring = 1 << 20

func newFaults() *faults {
	return &faults{
		rewiring: semaphore.NewWeighted(allOfRewiring),
		stalled:  map[string]int{},
		drivers:  map[string]bool{}, racked: map[string]bool{}, limited: map[string]bool{},
	}
}

func (f *faults) set(which map[string]bool, disk string, to bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	which[disk] = to
}

func (f *faults) is(which map[string]bool, disk string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return which[disk]
}

// withRack calls use while nothing else changes the machine's disks.
func (d *Disks) withRack(ctx context.Context, disk string, use func(*rack) error) error {
	i := slices.IndexFunc(d.Disks, func(c Disk) bool { return c.Name == disk })
	switch {
	case d.Others:
		return fmt.Errorf("%w: its disks belong to its owner", vmm.ErrForeign)
	case i < 0:
		return fmt.Errorf("%w: the machine has no disk %q", vmm.ErrUnsupported, disk)
	}
	if err := d.change(ctx); err != nil {
		return err
	}
	defer d.changing.Release(1)
	if err := d.faults.rewiring.Acquire(ctx, allOfRewiring); err != nil {
		return fmt.Errorf("%w: a checkpoint of the disks is being taken: %w", vmm.ErrDiskBusy, context.Cause(ctx))
	}
	defer d.faults.rewiring.Release(allOfRewiring)
	r := &rack{disks: d, disk: d.Disks[i], id: faultPrefix + strconv.Itoa(i)}
	err := r.read(ctx)
	if err == nil {
		err = use(r)
	}
	if err != nil {
		return fmt.Errorf("disk %s: %w", disk, err)
	}
	return nil
}

// read asks QEMU what exists.
func (r *rack) read(ctx context.Context) (err error) {
	var blocks []blockInfo
	if err := r.disks.Monitor.Execute(ctx, "query-block", nil, &blocks); err != nil {
		return err
	}
	i := slices.IndexFunc(blocks, func(b blockInfo) bool { return r.disks.nameOf(b) == r.disk.Name })
	if i < 0 {
		return fmt.Errorf("%w: somebody has removed its device", vmm.ErrUnsupported)
	}
	r.block = blocks[i]
	r.graph, err = r.disks.graph(ctx)
	return err
}

// floorOf returns the floor of the rack that a device uses, or "" if it uses none.
func floorOf(b blockInfo) string {
	id, ok := strings.CutSuffix(b.Inserted.Node, top)
	if !ok || !strings.HasPrefix(id, faultPrefix) {
		return ""
	}
	return id + floor
}

func (r *rack) mounted() bool  { return floorOf(r.block) != "" }
func (r *rack) failing() bool  { return r.mounted() && r.graph.file(r.id+top) != r.id+middle }
func (r *rack) watching() bool { return r.mounted() && r.graph.file(r.id+middle) != r.id+floor }

func (r *rack) ref(part string) *options { return &options{Name: r.id + part} }

func (r *rack) path(part string) string {
	return filepath.Join(filepath.Dir(r.disks.Socket), r.id+part)
}

// do runs commands until one fails.
func (r *rack) do(ctx context.Context, calls ...*qmp.Call) error {
	for _, call := range calls {
		if err := r.disks.Monitor.Batch(ctx, call); err != nil {
			return err
		}
	}
	return nil
}

// mount makes the device use the relays, unless it does.
//
// Preconditions: sweep has succeeded.
func (r *rack) mount(ctx context.Context) error {
	if r.mounted() {
		return nil
	}
	r.disks.faults.set(r.disks.faults.racked, r.disk.Name, true)
	return r.do(ctx,
		addNode(relay(r.id+floor, &options{Name: r.block.Inserted.Node})),
		addNode(relay(r.id+middle, r.ref(floor))),
		addNode(relay(r.id+top, r.ref(middle))),
		switchDrive(r.block.devicePath(), r.id+top))
}

// sweep removes all nodes and files that no fault uses. It leaves r up to date.
func (r *rack) sweep(ctx context.Context) error {
	if err := r.read(ctx); err != nil {
		return err
	}
	var calls []*qmp.Call
	parts, empty := []string{primer}, !r.failing() && !r.watching() // each part may use later ones
	if !r.failing() {
		parts = append(parts, failing, side, void)
	}
	if !r.watching() {
		parts = append(parts, watch, standIn)
		if err := removeFiles(r.watchFiles()...); err != nil {
			return err
		}
	}
	if empty {
		parts = append(parts, top, middle, floor)
	}
	if empty && r.mounted() {
		calls = append(calls, switchDrive(r.block.devicePath(), r.graph.file(r.id+floor)))
	}
	for _, part := range parts {
		if r.graph.has(r.id + part) {
			calls = append(calls, deleteNode(r.id+part))
		}
	}
	if len(calls) > 0 {
		if err := errors.Join(r.rewire(ctx, calls...), r.read(ctx)); err != nil {
			return err
		}
	}
	f := r.disks.faults
	f.set(f.racked, r.disk.Name, r.mounted())
	f.set(f.limited, r.disk.Name, r.limit() != "")
	return nil
}

// sweepFaults finds the faults that another process has begun, and removes what it has left unfinished.
func (d *Disks) sweepFaults(ctx context.Context) error {
	if d.Others {
		return nil
	}
	g, err := d.graph(ctx)
	if err != nil {
		return err
	}
	for i, disk := range d.Disks {
		if id := faultPrefix + strconv.Itoa(i); g.has(id+floor) || g.has(id+primer) {
			if err := d.withRack(ctx, disk.Name, func(r *rack) error { return r.sweep(ctx) }); err != nil {
				return err
			}
		}
	}
	return nil
}

// lookThrough makes the answer to query-block describe the nodes below the racks.
//
// Preconditions: the caller holds changing.
func (d *Disks) lookThrough(ctx context.Context, blocks []blockInfo) error {
	for i, b := range blocks {
		name := floorOf(b)
		d.faults.set(d.faults.racked, d.nameOf(b), name != "")
		d.faults.set(d.faults.limited, d.nameOf(b), strings.HasPrefix(b.Inserted.Group, faultPrefix))
		if name == "" {
			continue
		}
		below, err := d.below(ctx, name)
		if err != nil {
			return err
		}
		var nodes []insertedInfo // not flat, which would leave out the number of bases
		if err := d.Monitor.Execute(ctx, "query-named-block-nodes", nil, &nodes); err != nil {
			return err
		}
		j := slices.IndexFunc(nodes, func(n insertedInfo) bool { return n.Node == below })
		if j < 0 {
			return fmt.Errorf("the disk below %s is unknown", name)
		}
		blocks[i].Inserted, blocks[i].floor = nodes[j], name
	}
	return nil
}

// switchTo returns the command that makes the guest's requests go to another node, after they have passed all faults.
//
// Preconditions: they do not go there yet; see switchDrive.
func (b blockInfo) switchTo(node string) *qmp.Call {
	if b.floor != "" {
		return switchRelay(b.floor, node)
	}
	return switchDrive(b.devicePath(), node)
}

// insertFilter makes the guest's requests go to the snapshot's filter. A fault may have begun or ended since prepare.
func (s *Snapshot) insertFilter(ctx context.Context) error {
	d := s.disks
	if err := d.faults.rewiring.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("%w: a fault of the disks is being changed: %w", vmm.ErrDiskBusy, context.Cause(ctx))
	}
	defer d.faults.rewiring.Release(1)
	if d.faults.is(d.faults.racked, s.disk) {
		var b blockInfo
		arguments := map[string]string{"path": s.device, "property": driveProperty}
		if err := d.Monitor.Execute(ctx, "qom-get", arguments, &b.Inserted.Node); err != nil {
			return err
		}
		if name := floorOf(b); name != "" {
			return d.Monitor.Batch(ctx, switchRelay(name, s.id+filter))
		}
	}
	return d.Monitor.OnCue(ctx, switchDrive(s.device, s.id+filter), nil)
}
