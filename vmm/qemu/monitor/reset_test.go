package monitor

import (
	"testing"

	"fermata/vmm"
	"fermata/vmm/qmp"
)

// A guest that is taken for finished stays off after a restart, so an old power-off must not hide a crash.
func TestEnding_ForgetsAPowerOffAtAReset(t *testing.T) {
	powerOff := qmp.Event{Name: "SHUTDOWN", Data: []byte(`{"reason": "guest-shutdown"}`)}
	killed := qmp.Event{Name: "SHUTDOWN", Data: []byte(`{"reason": "host-signal"}`)}
	for want, events := range map[vmm.Ending][]qmp.Event{
		vmm.PoweredOff: {powerOff, killed}, // as under libvirt
		vmm.Exited:     {powerOff, {Name: "RESET"}, killed},
	} {
		var m Monitor
		for _, e := range events {
			m.noteEvent(e)
		}
		if got := m.Ending(); got != want {
			t.Errorf("after %d events: ending %d, want %d", len(events), got, want)
		}
	}
}
