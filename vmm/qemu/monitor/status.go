package monitor

import (
	"context"
	"fmt"

	"fermata/vmm"
	"fermata/vmm/qmp"
)

// State queries the guest's run state, in QEMU's own terms.
func (m *Monitor) State(ctx context.Context) (qmp.RunState, error) {
	var s qmp.RunState
	if err := m.Execute(ctx, "query-status", nil, &s); err != nil {
		return s, err
	}
	m.Saw(s)
	return s, nil
}

// Saw records a run state that the caller has queried itself, in a batch.
func (m *Monitor) Saw(s qmp.RunState) {
	if StatusOf(s) == vmm.StatusIncoming {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.settled = true
}

// Incoming reports whether the machine is waiting for a device state. Once it is not, it never
// will again, and Incoming no longer queries it.
func (m *Monitor) Incoming(ctx context.Context) (bool, error) {
	m.mu.Lock()
	settled := m.settled
	m.mu.Unlock()
	if settled {
		return false, nil
	}
	s, err := m.State(ctx)
	return StatusOf(s) == vmm.StatusIncoming, err
}

// StatusOf translates QEMU's run states (qapi/run-state.json). It maps unknown states to
// vmm.StatusFailed, so that we never save a guest in such a state.
func StatusOf(s qmp.RunState) vmm.Status {
	if s.Running {
		return vmm.StatusRunning
	}
	switch s.Status {
	case "paused", "prelaunch", "postmigrate":
		return vmm.StatusPaused
	case "io-error":
		return vmm.StatusIOError
	case "inmigrate":
		return vmm.StatusIncoming
	default:
		return vmm.StatusFailed
	}
}

// CheckPaused returns vmm.ErrNotStopped unless a guest in this run state is paused.
func CheckPaused(s qmp.RunState) error {
	if StatusOf(s) != vmm.StatusPaused {
		return fmt.Errorf("%w: it is %s", vmm.ErrNotStopped, s.Status)
	}
	return nil
}

// FailureOf returns why a guest in this run state has vmm.StatusFailed, worded to follow its name. It
// returns "" for any other status, and for states that end by themselves.
func FailureOf(s qmp.RunState) string {
	if StatusOf(s) != vmm.StatusFailed {
		return ""
	}
	switch s.Status {
	case "finish-migrate", "save-vm", "restore-vm":
		return ""
	case "internal-error":
		return "KVM has reported an internal error"
	case "shutdown":
		return "it has shut down"
	case "guest-panicked":
		return "its kernel panicked"
	default:
		return fmt.Sprintf("its QEMU is in run state %.40q", s.Status)
	}
}

// Migration is the part of the answer to query-migrate that we use.
type Migration struct {
	Status    string `json:"status"`
	ErrorDesc string `json:"error-desc"`
	// Blocked lists the reasons why the machine cannot be migrated at all (QEMU 6.0 and later).
	Blocked []string `json:"blocked-reasons"`
	RAM     struct {
		Total uint64 `json:"total"` // bytes of the RAM blocks that take part
	} `json:"ram"`
}

// Migration queries the current or the last migration.
func (m *Monitor) Migration(ctx context.Context) (Migration, error) {
	var p Migration
	err := m.Execute(ctx, "query-migrate", nil, &p)
	return p, err
}
