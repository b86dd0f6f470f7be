package hardware

import (
	"context"
	"fmt"
	"strings"

	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

// BalloonMark returns a text that changes whenever a balloon removes pages from the guest's memory. It is
// empty if the machine has no balloon.
//
// QEMU takes a request from the balloon's first queue and removes its pages without serving the monitor in
// between (virtio_balloon_handle_output in hw/virtio/virtio-balloon.c). The queue counts only up to 2^16
// requests and starts again when the guest reboots, so the mark also has its address and the balloon's size.
func BalloonMark(ctx context.Context, mon *monitor.Monitor) (mark string, err error) {
	err = eachPeripheral(ctx, mon, func(path, kind string) error {
		if !strings.HasPrefix(kind, "virtio-balloon") {
			return nil
		}
		if kind != "virtio-balloon-device" { // the others are adapters for PCI
			path += "/virtio-backend"
		}
		var queue struct {
			Address uint64 `json:"vring-desc"`
			Taken   uint16 `json:"last-avail-idx"`
		}
		var size struct{ Actual uint64 }
		err := mon.Batch(ctx,
			&qmp.Call{Name: "x-query-virtio-queue-status", Arguments: queueName{Path: path}, Result: &queue},
			&qmp.Call{Name: "query-balloon", Result: &size})
		mark += fmt.Sprint(path, queue, size)
		return err
	})
	return mark, err
}

// queueName identifies a queue of a virtio device.
type queueName struct {
	Path  string `json:"path"`
	Queue int    `json:"queue"`
}
