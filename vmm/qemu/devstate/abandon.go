package devstate

import (
	"context"

	"fermata/protocol/wait"
	"fermata/vmm/qmp"
)

// Abandon stops and resets a machine, so that nothing of its present state outlasts the next Reload. A guest that is
// paused runs for a moment first.
//
// Reload resets the machine, too, but that is too late: a device that is reset completes its requests, and writes that
// into guest memory (virtio_net_reset in hw/net/virtio-net.c).
func Abandon(ctx context.Context, m Machine) error {
	// Only the stop of a guest that runs makes QEMU discard a frame that it has read for it, and its translations.
	calls := []*qmp.Call{{Name: "cont"}}
	if m.EmulatedCPUs > 0 { // this load stops the guest, and then fails, because its node does not exist yet
		if err := m.Monitor.Batch(ctx, append(calls, loadCall())...); err != nil {
			return err
		}
		if _, err := m.awaitLoadJob(ctx); err != nil {
			return err
		}
		calls = []*qmp.Call{dismissCall()}
	}
	calls = append(calls, &qmp.Call{Name: "stop"}, &qmp.Call{Name: "system_reset"})
	if err := m.Monitor.Batch(ctx, calls...); err != nil {
		return err
	}
	// QEMU answers first, and resets the machine in its main loop (main_loop_should_exit in system/runstate.c).
	return wait.Backoff(ctx, loadPollFirst, loadPollMost, func() (bool, error) {
		now, err := m.Monitor.State(ctx)
		return now.Status == "prelaunch", err
	})
}
