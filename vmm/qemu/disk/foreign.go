package disk

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"fermata/vmm"
	"fermata/vmm/qmp"
)

// undisturbed lists the machine's disks. It returns an error if somebody else is changing their
// images, or has replaced one. Neither a snapshot nor a copy of the image's file would then be certain
// to hold what the guest sees.
//
// Preconditions: the caller holds changing.
func (d *Disks) undisturbed(ctx context.Context) (blocks []blockInfo, err error) {
	var jobs []blockJob
	err = d.Monitor.Batch(ctx, &qmp.Call{Name: "query-block-jobs", Result: &jobs}, &qmp.Call{Name: "query-block", Result: &blocks})
	if err == nil {
		err = d.lookThrough(ctx, blocks)
	}
	if err != nil {
		return nil, err
	}
	jobs = slices.DeleteFunc(jobs, func(j blockJob) bool { return strings.HasPrefix(j.ID, snapshotPrefix) })
	if len(jobs) > 0 {
		job := jobs[0]
		for _, r := range d.records { // QEMU does not say which disks a job uses
			r.disturbed = fmt.Sprintf("somebody else has run a %s job in QEMU", job.Type)
		}
		return nil, fmt.Errorf("%w: QEMU runs somebody else's %s job, %s; wait for its end, or cancel it (block-job-cancel, or virsh blockjob --abort)",
			vmm.ErrDiskBusy, job.Type, job.ID)
	}
	for _, b := range blocks {
		_, _, filtered := parse(b.Inserted.Node)
		for _, disk := range d.Disks {
			if !d.Others && !disk.ReadOnly && !filtered && d.nameOf(b) == disk.Name && b.Inserted.Node != disk.Node {
				return nil, fmt.Errorf("%w: somebody has moved disk %s to another image (node %s); move it back to node %s with block-commit or blockdev-mirror",
					vmm.ErrUnsavable, disk.Name, b.Inserted.Node, disk.Node)
			}
		}
	}
	return blocks, nil
}
