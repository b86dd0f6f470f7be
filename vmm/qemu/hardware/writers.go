package hardware

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"fermata/vmm/qemu/monitor"
)

// unseenDevices lists prefixes of device types that write guest memory through
// mappings other than QEMU's, or that remove pages from it.
var unseenDevices = []struct{ prefix, reason string }{
	{"vfio-", "a device of the host writes guest memory by DMA; detach it, or give the guest a virtio card"},
	{"vhost-user-", "another process writes guest memory; use the device of the same name without vhost-user"},
	{"vhost-vdpa-", "a device of the host writes guest memory by DMA; use a virtio device"},
	{"virtio-mem", "it removes pages from guest memory; give the guest a fixed amount of memory"},
	{"virtio-pmem", "its memory is not a RAM block; detach it"},
	{"ivshmem", "other processes write memory that the guest sees; detach it"},
	{"x-pci-proxy-dev", "another process writes guest memory; run the device in QEMU"},
}

// UnseenWriters returns the results of UnseenDevices and UnseenBackends.
func UnseenWriters(ctx context.Context, mon *monitor.Monitor) (reasons []error, err error) {
	if reasons, err = UnseenDevices(ctx, mon); err != nil {
		return nil, err
	}
	backends, err := UnseenBackends(ctx, mon)
	return append(reasons, backends...), err
}

// UnseenDevices lists the devices and processors that may write guest memory without using QEMU's page
// tables, or remove pages from it. Each entry includes a remedy.
func UnseenDevices(ctx context.Context, mon *monitor.Monitor) (reasons []error, err error) {
	err = eachPeripheral(ctx, mon, func(path, kind string) error {
		for _, d := range unseenDevices {
			if strings.HasPrefix(kind, d.prefix) {
				reasons = append(reasons, fmt.Errorf("device %s (%s): %s", filepath.Base(path), kind, d.reason))
			}
		}
		if strings.HasPrefix(kind, "virtio-balloon") {
			reason, err := balloon(ctx, mon, path)
			if reason != nil {
				reasons = append(reasons, reason)
			}
			return err
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	nested, err := NestedGuests(ctx, mon)
	if nested != nil {
		reasons = append(reasons, nested)
	}
	return reasons, err
}

// balloon returns a reason against a balloon through which the guest releases pages on
// its own initiative. A balloon that only the operator inflates is harmless unless it is
// inflated.
func balloon(ctx context.Context, mon *monitor.Monitor, path string) (reason, err error) {
	for _, property := range []string{"free-page-reporting", "free-page-hint"} {
		var on bool
		if err := mon.Execute(ctx, "qom-get", map[string]string{"path": path, "property": property}, &on); err != nil {
			return nil, err
		}
		if on {
			return fmt.Errorf("balloon %s has %s=on: the guest removes pages from its memory unnoticed; turn it off", path, property), nil
		}
	}
	return nil, nil
}
