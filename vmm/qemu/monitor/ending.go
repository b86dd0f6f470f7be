package monitor

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"fermata/vmm"
	"fermata/vmm/qemu/internal/resets"
	"fermata/vmm/qmp"
)

// endings maps the causes that QEMU reports for its exit (ShutdownCause in
// qapi/run-state.json) to descriptions that are worded to follow a guest's name.
var endings = map[string]string{
	"guest-shutdown":        "it powered itself off",
	"guest-reset":           "it rebooted, and its QEMU is configured to exit then",
	"guest-panic":           "its kernel panicked",
	"host-error":            "its QEMU ended because of an error on the host",
	"host-qmp-quit":         "its QEMU was told to quit through the monitor",
	"host-qmp-shutdown":     "it was told to power off through the monitor",
	"host-signal":           "its QEMU was ended by a signal",
	"host-ui":               "its QEMU was ended by its user interface",
	"snapshot-load":         "its QEMU loaded a snapshot",
	"subsystem-reset":       "its QEMU reset a subsystem",
	"host-qmp-system-reset": "it was reset through the monitor",
}

// kinds has the causes that are not vmm.Exited.
var kinds = map[string]vmm.Ending{"guest-shutdown": vmm.PoweredOff, "guest-panic": vmm.Panicked}

// eventReader reads the events of one connection to the monitor.
type eventReader struct {
	done chan struct{} // closed after the last event of the connection
}

// readEvents starts a goroutine that reads the events of a new connection. It ends with
// the connection.
//
// Preconditions: the caller holds m.mu.
func (m *Monitor) readEvents(client *qmp.Client) {
	r := &eventReader{done: make(chan struct{})}
	m.events = r
	go func() {
		defer close(r.done)
		m.resets.CatchUp(m.log)
		for event := range client.Events() {
			m.noteEvent(event)
			m.resets.Note(event)
			m.witness.Note(event)
			if event.Name == "SHUTDOWN" {
				go m.seeOut(client)
			}
		}
	}()
}

// noteEvent records the reason if the event announces the guest's end.
func (m *Monitor) noteEvent(event qmp.Event) {
	var data struct {
		Reason string `json:"reason"`
		Action string `json:"action"`
	}
	readable := json.Unmarshal(event.Data, &data) == nil // if not, QEMU's exit status will have to do
	var why string
	var kind vmm.Ending
	switch {
	case event.Name == "SHUTDOWN" && readable:
		if why, kind = endings[data.Reason], kinds[data.Reason]; why == "" {
			why = "its QEMU ended: " + data.Reason
		}
	case event.Name == "GUEST_PANICKED":
		why, kind = endings["guest-panic"], vmm.Panicked
	case event.Name == "WATCHDOG" && data.Action == "poweroff":
		why, kind = "it hung, and its watchdog device has ended it", vmm.Hung
	case event.Name == "RESET": // with -no-shutdown, the guest may get another life
		m.mu.Lock()
		defer m.mu.Unlock()
		m.ending, m.kind = "", vmm.Exited
		return
	default:
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ending == "" { // keep the first: a panic is reported before the shutdown that it causes
		m.ending, m.kind = why, kind
	}
}

// reportedEnding returns the reason that the monitor has reported for the guest's end, or "".
// It first waits for the last event of the newest connection, which breaks soon after the
// process has ended.
func (m *Monitor) reportedEnding() (why string, kind vmm.Ending) {
	m.mu.Lock()
	r := m.events
	m.mu.Unlock()
	if r != nil {
		select {
		case <-r.done:
		case <-time.After(exitGrace): // another process keeps the connection open
		}
	}
	m.mu.Lock()
	why, kind = m.ending, m.kind
	m.mu.Unlock()
	if why == "" && LoggedPowerOff(m.log) {
		return endings["guest-shutdown"], vmm.PoweredOff
	}
	return why, kind
}

// ExitReason returns the reason why the guest has ended, worded to follow its name. It is the
// reason that the monitor reported, or else the exit status and last messages of the process.
// It is empty while the process is alive.
func (m *Monitor) ExitReason() string {
	reason, ended := m.proc.HasExited()
	if !ended {
		return ""
	}
	if reported, _ := m.reportedEnding(); reported != "" {
		return reported
	}
	reason = "its QEMU ended: " + reason
	if said := m.Said(); said != "" {
		return reason + ": " + said
	}
	return reason
}

// Ending returns how the guest has ended.
//
// Preconditions: its process has ended.
func (m *Monitor) Ending() vmm.Ending {
	_, kind := m.reportedEnding()
	return kind
}

// Gone returns the error for a call on a machine whose process has ended.
func (m *Monitor) Gone() error { return fmt.Errorf("%w: %s", vmm.ErrGone, m.ExitReason()) }

// Said returns the last messages in QEMU's own log, for an error message.
func (m *Monitor) Said() string { return LastWords(endOf(m.log)) }

// LastWords joins the last three messages of QEMU's log into one line, because QEMU logs the
// cause of a problem before its consequences. It omits warnings, of which even a healthy start
// may have many, and the complaint that follows every load of a state without a description of its fields.
func LastWords(log []byte) string {
	const most = 3
	var lines []string
	for line := range strings.Lines(string(log)) {
		if strings.Contains(line, resets.Trace) {
			continue
		}
		if line = strings.TrimSpace(line); line != "" && !strings.Contains(line, ": warning: ") && !strings.Contains(line, "Expected vmdescription section") {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines[max(0, len(lines)-most):], "; ")
}
