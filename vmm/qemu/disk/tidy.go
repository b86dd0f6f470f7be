package disk

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/qmp"
)

// Names of what a snapshot needs in QEMU: its id, which is the prefix and a number, and one of the
// parts. Names of nodes have at most 31 characters.
const (
	snapshotPrefix = "fermata-snap"

	written     = "-written" // bitmap: what was written since the snapshot was prepared
	changes     = "-changes" // bitmap: copy of an earlier snapshot's written
	scratchFile = "-scratch" // node, and an export of it
	filter      = "-filter"  // node
	view        = "-view"    // node, and an export of it
	layers      = "-layers"  // export of the disk
	backupJob   = "-job"     // job; see backup
	jobFilter   = "-copier"  // node that the job adds and removes
)

const (
	// cleanupTime limits how long we remove a snapshot that could not be completed.
	cleanupTime = 2 * time.Second

	// exportPoll is the interval between two looks at exports that QEMU is closing.
	exportPoll = time.Millisecond
)

// parse splits a name into the id of its snapshot and the part. ok is false for names of others.
func parse(name string) (id, part string, ok bool) {
	i := strings.LastIndex(name, "-")
	if !strings.HasPrefix(name, snapshotPrefix) || i < len(snapshotPrefix) {
		return "", "", false
	}
	return name[:i], name[i:], true
}

// node is a node in QEMU's block layer.
type node struct {
	Name    string   `json:"node-name"`
	Bitmaps []bitmap `json:"dirty-bitmaps"`
	Backing string   `json:"backing_file"`
}

// isBackupScratch reports whether one of our nodes is the scratch file of a backup job, which may have ended.
func (n node) isBackupScratch() bool {
	return strings.HasSuffix(n.Name, scratchFile) && n.Backing != ""
}

// Tidy removes the snapshots that another process has left in QEMU. In an adopted machine, it also
// stops our NBD server, unless the disks are borrowed.
func (d *Disks) Tidy(ctx context.Context) error {
	if d.none() {
		return nil
	}
	if err := d.sweepFaults(ctx); err != nil { // first, because a rack may use the filter of a snapshot
		return err
	}
	if err := d.change(ctx); err != nil {
		return err
	}
	defer d.changing.Release(1)
	if err := d.tidy(ctx); err != nil || !d.Others || d.borrowed.Load() != nil {
		return err
	}
	return d.withdraw(ctx)
}

// tidy removes everything that belongs to none of our snapshots.
//
// Preconditions: the caller holds changing.
func (d *Disks) tidy(ctx context.Context) error {
	return d.remove(ctx, func(id, _ string) bool {
		for _, r := range d.records {
			if id == r.kept.id || r.newest != nil && id == r.newest.id {
				return false
			}
		}
		return true
	})
}

// remove removes the unwanted parts of snapshots from QEMU. It asks QEMU what exists, so it can be
// repeated after an error.
//
// Preconditions: the caller holds changing.
func (d *Disks) remove(ctx context.Context, unwanted func(id, part string) bool) error {
	is := func(name string) bool {
		id, part, ok := parse(name)
		return ok && unwanted(id, part)
	}
	var blocks []blockInfo
	if err := d.Monitor.Execute(ctx, "query-block", nil, &blocks); err != nil {
		return err
	}
	if err := d.lookThrough(ctx, blocks); err != nil {
		return err
	}
	filtered := slices.DeleteFunc(blocks, func(b blockInfo) bool { return !is(b.Inserted.Node) })
	for _, b := range filtered {
		if err := d.flushScratch(ctx, b.Inserted.Node); err != nil {
			return err
		}
	}
	var nodes []node // asking for them blocks QEMU if a scratch file does not answer
	if err := d.Monitor.Execute(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &nodes); err != nil {
		return err
	}
	if err := d.unexport(ctx, is); err != nil {
		return err
	}
	if slices.ContainsFunc(nodes, func(n node) bool { return is(n.Name) && n.isBackupScratch() }) {
		if err := d.endJobs(ctx, is); err != nil {
			return err
		}
	}
	filtered = slices.DeleteFunc(filtered, func(b blockInfo) bool { return strings.HasSuffix(b.Inserted.Node, jobFilter) })
	var calls []*qmp.Call
	for _, n := range nodes { // the filter cannot be exchanged while the view uses it
		if is(n.Name) && isView(n.Name) {
			calls = append(calls, deleteNode(n.Name))
		}
	}
	for _, b := range filtered {
		call, err := d.unfilter(ctx, b, nodes)
		if err != nil {
			return err
		}
		calls = append(calls, call)
	}
	for _, part := range []string{filter, scratchFile} { // each uses the next one
		for _, n := range nodes {
			if is(n.Name) && strings.HasSuffix(n.Name, part) {
				calls = append(calls, deleteNode(n.Name))
			}
		}
	}
	if len(filtered) > 0 {
		if err := d.awaitAnswers(ctx); err != nil {
			return err
		}
	}
	if err := d.batch(ctx, calls); err != nil {
		return err
	}
	calls = nil
	for _, n := range nodes { // last, because unfilter needs them to find the disk
		for _, b := range n.Bitmaps {
			if is(b.Name) {
				calls = append(calls, &qmp.Call{Name: "block-dirty-bitmap-remove", Arguments: map[string]string{"node": n.Name, "name": b.Name}})
			}
		}
	}
	return d.batch(ctx, calls)
}

func (d *Disks) batch(ctx context.Context, calls []*qmp.Call) error {
	if len(calls) == 0 {
		return nil
	}
	return d.Monitor.Batch(ctx, calls...)
}

func deleteNode(name string) *qmp.Call {
	return &qmp.Call{Name: "blockdev-del", Arguments: map[string]string{"node-name": name}}
}

func deleteExport(id string) *qmp.Call {
	return &qmp.Call{Name: "block-export-del", Arguments: map[string]string{"id": id, "mode": "hard"}}
}

// unfilter returns the command that makes a device use its disk again instead of our filter.
func (d *Disks) unfilter(ctx context.Context, b blockInfo, nodes []node) (*qmp.Call, error) {
	if disk, err := d.below(ctx, b.Inserted.Node); err != nil || disk != "" {
		return b.switchTo(disk), err
	}
	id, _, _ := parse(b.Inserted.Node)
	for _, n := range nodes {
		for _, bitmap := range n.Bitmaps {
			if bitmap.Name == id+written {
				return b.switchTo(n.Name), nil
			}
		}
	}
	return nil, fmt.Errorf("the disk below %s is unknown", b.Inserted.Node)
}

// flushScratches returns once the scratch files of all snapshots answer. It refuses disks that
// somebody else is changing.
func (d *Disks) flushScratches(ctx context.Context) error {
	if d.none() {
		return nil
	}
	if err := d.change(ctx); err != nil {
		return err
	}
	defer d.changing.Release(1)
	blocks, err := d.undisturbed(ctx)
	if err != nil {
		return err
	}
	for _, b := range blocks {
		if _, _, ok := parse(b.Inserted.Node); ok {
			if err := d.flushScratch(ctx, b.Inserted.Node); err != nil {
				return err
			}
		}
	}
	return nil
}

// flushScratch returns once the scratch file below a filter answers. To remove the filter or to stop
// the guest, QEMU's main loop waits for all requests in the filter, and so does the guest. Some of
// them may still write to the scratch file, although the guest has stopped waiting for them. They
// have changed the tables of the scratch file, which a flush writes.
func (d *Disks) flushScratch(ctx context.Context, filterNode string) error {
	id, _, _ := parse(filterNode)
	name := id + scratchFile
	if err := d.listen(ctx); err != nil {
		return err
	}
	if err := d.exportNode(ctx, name); err != nil {
		return err
	}
	c, err := d.dial(ctx, name, "")
	if err != nil {
		return err
	}
	err = c.Flush(ctx)
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EIO) || errors.Is(err, unix.EINVAL) {
		err = nil // an error is an answer, too: a full scratch file has no room for its tables
	}
	if err := errors.Join(err, c.Close()); err != nil {
		return fmt.Errorf("%w: the scratch file of a snapshot does not answer: %w", vmm.ErrDisk, err)
	}
	return nil
}

// exportNode exports a node under its own name, unless QEMU already does.
func (d *Disks) exportNode(ctx context.Context, name string) error {
	exports, err := d.exports(ctx)
	if err != nil || slices.Contains(exports, name) {
		return err
	}
	return d.Monitor.Execute(ctx, "block-export-add", readOnlyExport(name, name), nil)
}

// unexport removes exports and waits until QEMU has closed them.
//
// QEMU closes an export when its requests have ended, and then waits in its main loop for all other
// requests to the disk. A read of ours through a view may hang, and would then stop the guest. So the
// views go first. The others stay while QEMU is closing any view. All stay while another request hangs,
// for which QEMU 10 would wait even to close a view.
func (d *Disks) unexport(ctx context.Context, is func(string) bool) error {
	return wait.Until(ctx, exportPoll, func() (bool, error) {
		var exports []struct {
			ID      string
			Closing bool `json:"shutting-down"`
		}
		if err := d.Monitor.Execute(ctx, "query-block-exports", nil, &exports); err != nil {
			return false, err
		}
		gone, reading := true, false
		for _, e := range exports {
			gone = gone && !is(e.ID)
			reading = reading || isView(e.ID) && (e.Closing || is(e.ID))
		}
		answered := sync.OnceValue(func() error { return d.awaitAnswers(ctx) }) // it asks all disks
		for _, e := range exports {
			if !is(e.ID) || e.Closing || reading && !isView(e.ID) {
				continue
			}
			if err := answered(); err != nil {
				return false, err
			}
			err := d.Monitor.Batch(ctx, deleteExport(e.ID))
			var refused *qmp.Error // if the owner of the machine has just removed it
			if err != nil && !errors.As(err, &refused) {
				return false, err
			}
		}
		return gone, nil
	})
}

func isView(name string) bool {
	_, part, _ := parse(name)
	return part == view
}
