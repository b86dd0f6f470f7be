package hardware

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

// UnseenBackends lists the backends of ordinary disks and cards that write guest memory without using
// QEMU's page tables. Each entry includes a remedy.
func UnseenBackends(ctx context.Context, mon *monitor.Monitor) (reasons []error, err error) {
	disks, err := directDisks(ctx, mon)
	if err != nil {
		return nil, err
	}
	cards, err := directCards(ctx, mon)
	return append(disks, cards...), err
}

// directDrivers are the block drivers that map guest memory for a device or another process
// (bdrv_register_buf in block/nvme.c and block/blkio.c).
var directDrivers = []string{"nvme", "virtio-blk-vfio-pci", "virtio-blk-vhost-user", "virtio-blk-vhost-vdpa"}

func directDisks(ctx context.Context, mon *monitor.Monitor) (reasons []error, err error) {
	var nodes []struct {
		Name   string `json:"node-name"`
		Driver string `json:"drv"`
	}
	if err := mon.Execute(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &nodes); err != nil {
		return nil, err
	}
	for _, n := range nodes {
		if slices.Contains(directDrivers, n.Driver) {
			reasons = append(reasons, fmt.Errorf("block node %s (driver %s): a device or another process writes "+
				"guest memory; open the disk as a file, as a block device or over NBD", n.Name, n.Driver))
		}
	}
	return reasons, nil
}

func directCards(ctx context.Context, mon *monitor.Monitor) (reasons []error, err error) {
	network, err := mon.Human(ctx, "info network")
	if errors.Is(err, monitor.ErrNoHuman) {
		err = eachPeripheral(ctx, mon, func(path, kind string) error {
			if strings.HasPrefix(kind, "virtio-net") { // only these can have such a backend
				reasons = append(reasons, fmt.Errorf("card %s (%s): QEMU cannot say whether it uses vhost-user or "+
					"vhost-vdpa; use a build with the human monitor (HMP)", filepath.Base(path), kind))
			}
			return nil
		})
		return reasons, err
	}
	for _, kind := range []string{"type=vhost-user", "type=vhost-vdpa"} {
		if strings.Contains(network, kind) {
			reasons = append(reasons, fmt.Errorf("network backend with %s: another process or device writes "+
				"guest memory; use tap, stream or dgram", kind))
		}
	}
	return reasons, err
}

// NestedGuests returns a reason if the guest runs virtual machines of its own on an Intel processor, or may
// do so unnoticed. KVM then lets the processor write their virtual APIC pages and posted interrupts directly
// (nested_get_vmcs12_pages in arch/x86/kvm/vmx/nested.c).
func NestedGuests(ctx context.Context, mon *monitor.Monitor) (reason, err error) {
	if kvm, err := mon.UsesKVM(ctx); err != nil || !kvm {
		return nil, err
	}
	var cpus []struct {
		Path string `json:"qom-path"`
	}
	if err := mon.Execute(ctx, "query-cpus-fast", nil, &cpus); err != nil || len(cpus) == 0 {
		return nil, err
	}
	var vmx bool
	err = mon.Execute(ctx, "qom-get", map[string]string{"path": cpus[0].Path, "property": "vmx"}, &vmx)
	if err != nil || !vmx {
		return nil, err
	}
	const remedy = "use --mode stop, or start the guest with the processor flag vmx off"
	switch runs, known, err := nestedRuns(ctx, mon); {
	case err != nil:
		return nil, err
	case !known:
		return errors.New("the guest can run virtual machines of its own, and KVM does not say whether it does; " +
			remedy), nil
	case runs > 0:
		return errors.New("the guest runs virtual machines of its own, for which the processor writes guest memory; " +
			remedy), nil
	}
	return nil, nil
}

// nestedRuns returns how often the guest has entered a nested guest. KVM reports that since Linux 5.14.
func nestedRuns(ctx context.Context, mon *monitor.Monitor) (runs uint64, known bool, err error) {
	type provider struct {
		Provider string   `json:"provider"`
		Names    []string `json:"names"`
	}
	filter := struct {
		Target    string     `json:"target"`
		Providers []provider `json:"providers"`
	}{"vcpu", []provider{{"kvm", []string{"nested_run"}}}}
	var cpus []struct{ Stats []struct{ Value uint64 } }
	err = mon.Execute(ctx, "query-stats", filter, &cpus)
	if refused := (*qmp.Error)(nil); errors.As(err, &refused) {
		return 0, false, nil
	}
	for _, cpu := range cpus {
		for _, s := range cpu.Stats {
			runs, known = runs+s.Value, true
		}
	}
	return runs, known, err
}
