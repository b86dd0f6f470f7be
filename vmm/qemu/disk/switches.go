package disk

import (
	"context"

	"fermata/vmm/qmp"
)

// Switches returns the commands by which the prepared snapshots will fix their instants, for monitor.Monitor.Cue.
func (d *Disks) Switches(ctx context.Context) (calls []*qmp.Call, err error) {
	if err := d.change(ctx); err != nil {
		return nil, err
	}
	defer d.changing.Release(1)
	for _, r := range d.records {
		if s := r.newest; s != nil && s.backup == nil && !s.tried && !d.faults.is(d.faults.racked, s.disk) {
			calls = append(calls, switchDrive(s.device, s.id+filter))
		}
	}
	return calls, nil
}
