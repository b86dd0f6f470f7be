package hardware_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"

	"fermata/vmm"
	"fermata/vmm/process"
	"fermata/vmm/qemu/hardware"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/vmmtest"
)

// answering returns the monitor of a machine with hardware that tests cannot have. answers has the results of
// commands in JSON. All others describe a machine under KVM without devices.
func answering(t *testing.T, answers map[string]string) *monitor.Monitor {
	t.Helper()
	all := map[string]string{
		"qmp_capabilities": "{}", "query-migrate": "{}", "qom-list": "[]", "query-named-block-nodes": "[]",
		"query-commands":     `[{"name": "query-accelerators"}]`,
		"query-accelerators": `{"enabled": "kvm", "present": ["kvm", "tcg"]}`,
		"query-cpus-fast":    `[{"qom-path": "/machine/unattached/device[0]"}]`,
	}
	maps.Copy(all, answers)
	socket := vmmtest.ServeMonitor(t, func(command string) string {
		if all[command] == "" {
			return `"error": {"class": "CommandNotFound", "desc": "no such command"}`
		}
		return `"return": ` + all[command]
	})
	id, err := process.Identify(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	self, err := id.Open()
	if err != nil {
		t.Fatal(err)
	}
	mon := monitor.New(self, socket, "")
	t.Cleanup(func() {
		if err := errors.Join(mon.Detach(), self.Release()); err != nil {
			t.Error(err)
		}
	})
	return mon
}

func TestSavable_RefusesPassthroughWithoutABlocker(t *testing.T) {
	for _, kind := range []string{"vfio-pci", "vfio-pci-nohotplug", "vfio-user-pci"} {
		mon := answering(t, map[string]string{"qom-list": `[{"name": "hca", "type": "child<` + kind + `>"}]`})
		err := hardware.Savable(t.Context(), mon)
		if !errors.Is(err, vmm.ErrUnsavable) || !strings.Contains(err.Error(), "hca ("+kind+")") {
			t.Errorf("%v, want ErrUnsavable with the name of the %s", err, kind)
		}
	}
}

func TestUnseenBackends(t *testing.T) {
	nodes := func(driver string) map[string]string {
		return map[string]string{"query-named-block-nodes": `[{"node-name": "n", "drv": "` + driver + `"}]`}
	}
	for want, answers := range map[string]map[string]string{
		"[]":                                    nodes("host_device"),
		"node n (driver nvme)":                  nodes("nvme"),
		"node n (driver virtio-blk-vhost-user)": nodes("virtio-blk-vhost-user"),
		"card eth (virtio-net-pci)":             {"qom-list": `[{"name": "eth", "type": "child<virtio-net-pci>"}]`},
		"type=vhost-vdpa": {
			"query-commands": `[{"name": "human-monitor-command"}]`, "human-monitor-command": `"n: type=vhost-vdpa,"`,
		},
	} {
		reasons, err := hardware.UnseenBackends(t.Context(), answering(t, answers))
		if err != nil || !strings.Contains(fmt.Sprint(reasons), want) {
			t.Errorf("%v, %v, want %q", reasons, err, want)
		}
	}
}

func TestNestedGuests(t *testing.T) {
	const stats = `[{"stats": [{"name": "nested_run", "value": 0}]}, {"stats": [{"name": "nested_run", "value": %d}]}]`
	for _, c := range []struct{ vmx, stats, want string }{
		{"false", "", "<nil>"},
		{"true", fmt.Sprintf(stats, 0), "<nil>"},
		{"true", fmt.Sprintf(stats, 7), "runs virtual machines"},
		{"true", "[]", "does not say"},
		{"true", "", "does not say"},
	} {
		mon := answering(t, map[string]string{"qom-get": c.vmx, "query-stats": c.stats})
		reason, err := hardware.NestedGuests(t.Context(), mon)
		if err != nil || !strings.Contains(fmt.Sprint(reason), c.want) {
			t.Errorf("vmx %s, statistics %s: %v, %v, want %q", c.vmx, c.stats, reason, err, c.want)
		}
	}
}
