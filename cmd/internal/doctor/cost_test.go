package doctor

import (
	"strings"
	"testing"

	"fermata/cmd/internal/config"
	"fermata/internal/machinetest"
)

func TestGuestMemory_SaysWhatEachKindCosts(t *testing.T) {
	for _, c := range []struct {
		guestMemory
		want Status
		says string
	}{
		{guestMemory{transparent: true}, OK, "without KVM"},
		{guestMemory{kvm: true, transparent: true}, Warn, "guest_memory: huge avoids that"},
		{guestMemory{kvm: true, anonymous: true}, Warn, "transparent_hugepage/enabled"},
		{guestMemory{kvm: true, anonymous: true, transparent: true}, OK, "restarts are eager"},
		{guestMemory{kvm: true, anonymous: true, transparent: true, joins: true}, OK, "huge pages; branches"},
		{guestMemory{kvm: true, hugePageBytes: 2 << 20}, OK, "2 MiB from the reserved pool"},
		{guestMemory{kvm: true, hugePageBytes: 1 << 30}, Warn, "copied during the pause"},
	} {
		if got := c.judge(); got.status != c.want || !strings.Contains(got.text+got.remedy, c.says) {
			t.Errorf("%+v: %+v, want %s with %q", c.guestMemory, got, c.want, c.says)
		}
	}
}

func TestSpill_WarnsWithoutADisk(t *testing.T) {
	var m machine
	m.Agent.StateDir = config.Path(machinetest.MemoryDir(t) + "/new")
	if got := m.spill(); got.status != Warn || !strings.Contains(got.remedy, "spill_dir") {
		t.Errorf("in memory: %+v", got)
	}
	m.Agent.SpillDir = config.Path(machinetest.DiskDir(t))
	if got := m.spill(); got.status != OK {
		t.Errorf("on a disk: %+v", got)
	}
}
