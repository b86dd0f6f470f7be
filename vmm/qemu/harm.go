package qemu

import (
	"context"
	"fmt"
	"time"

	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/qemu/ramblock"
	"fermata/vmm/qmp"
)

// Command sends a command whose result is of no interest to the monitor. It must not change the guest's run state.
func (m *Machine) Command(ctx context.Context, name string, arguments any) error {
	if err := m.monitor.Execute(ctx, name, arguments, nil); err != nil {
		return fmt.Errorf("guest %s: %w", m.Name(), err)
	}
	return nil
}

// Reset presses the machine's reset button. A guest that is paused stays so, and boots when it continues. Its RAM keeps
// its content.
func (m *Machine) Reset(ctx context.Context) error {
	return m.inTurn(ctx, "reset guest", func() error {
		if err := m.monitor.Execute(ctx, "system_reset", nil, nil); err != nil {
			return err
		}
		// QEMU answers first, and resets the machine in its main loop. A machine that does not run is then in the state
		// prelaunch (main_loop_should_exit in system/runstate.c).
		return wait.Until(ctx, time.Millisecond, func() (bool, error) {
			now, err := m.monitor.State(ctx)
			return now.Status != "paused", err
		})
	})
}

// RealTime reads the machine's real-time clock.
func (m *Machine) RealTime(ctx context.Context) (time.Time, error) {
	var tm struct { // struct tm of ctime(3)
		Year   int `json:"tm_year"`
		Month  int `json:"tm_mon"`
		Day    int `json:"tm_mday"`
		Hour   int `json:"tm_hour"`
		Minute int `json:"tm_min"`
		Second int `json:"tm_sec"`
	}
	arguments := map[string]string{"path": "/machine", "property": "rtc-time"}
	if err := m.monitor.Execute(ctx, "qom-get", arguments, &tm); err != nil {
		return time.Time{}, fmt.Errorf("read the clock of guest %s: %w", m.Name(), err)
	}
	return time.Date(1900+tm.Year, time.Month(tm.Month+1), tm.Day, tm.Hour, tm.Minute, tm.Second, 0, time.UTC), nil
}

// RAM returns the parts of Memory that the guest sees, in the order of their addresses.
func (m *Machine) RAM(ctx context.Context) ([]vmm.Span, error) {
	spans, err := ramblock.Spans(ctx, m.monitor, m.devices.Memory)
	if err != nil {
		return nil, fmt.Errorf("find the RAM of guest %s: %w", m.Name(), err)
	}
	return spans, nil
}

// Deafness returns the commands that make QEMU discard all frames for the guest, also while it is paused, and those
// that end this. They leave the device state as it is, which set_link would not. tag begins the names of their objects.
//
// Errors wrap vmm.ErrUnsupported if the kernel may move the frames of a card, because QEMU cannot filter those.
func (c Config) Deafness(tag string) (begin, end []qmp.Call, _ error) {
	type backend struct {
		Type string   `json:"type"`
		Data struct{} `json:"data"`
	}
	type chardev struct {
		ID      string  `json:"id"`
		Backend backend `json:"backend"`
	}
	for i, n := range c.NICs {
		if n.Queues > 0 { // the caller has its frames
			continue
		}
		if n.TAP && c.Offloads() && c.Accel == KVM {
			return nil, nil, fmt.Errorf("%w: card %s is on a bridge and uses vhost-net", vmm.ErrUnsupported, n.Name)
		}
		id := fmt.Sprintf("%s-nic%d", tag, i)
		begin = append(begin,
			qmp.Call{Name: "chardev-add", Arguments: chardev{ID: id, Backend: backend{Type: "null"}}},
			qmp.Call{Name: "object-add", Arguments: map[string]string{
				"qom-type": "filter-redirector", "id": id, "netdev": netdevID(n.Name), "outdev": id,
				"queue": "tx", // what the backend transmits, to the card
			}})
		named := map[string]string{"id": id}
		end = append(end, qmp.Call{Name: "object-del", Arguments: named}, qmp.Call{Name: "chardev-remove", Arguments: named})
	}
	return begin, end, nil
}
