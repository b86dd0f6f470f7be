package monitor

import (
	"context"
	"errors"
	"slices"

	"fermata/vmm"
	"fermata/vmm/qmp"
)

// cues are the commands of one pause that wait on monitors of their own; see qmp.Cue.
type cues struct {
	waiting []*qmp.Cue
	spent   []*qmp.Cue // closed after the pause, because that makes QEMU work
	// overdue were fired, but their callers have not waited for the reply. QEMU keeps no order between its
	// monitors, so no other command may be sent before they are answered. A cont could overtake a stop.
	overdue []*qmp.Cue
}

// Cue sends each call without its last byte, to the monitor whose socket has the same index. It replaces earlier
// cues. When it returns nil, QEMU has answered all earlier commands.
//
// On error: there are no cues, and all commands take the ordinary way.
func (m *Monitor) Cue(ctx context.Context, sockets []string, calls []*qmp.Call) (err error) {
	m.Uncue()
	var all []*qmp.Cue
	defer func() {
		if err != nil {
			closeCues(all)
		}
	}()
	if _, err := m.Client(ctx); err != nil { // an overdue cue occupies its monitor
		return err
	}
	for i, call := range calls {
		c, err := qmp.NewCue(ctx, sockets[i], call)
		if err != nil {
			return err
		}
		all = append(all, c)
	}
	if _, err := m.State(ctx); err != nil { // the main connection has now seen all events that the cues have missed
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.detached {
		return vmm.ErrDetached
	}
	m.cues.waiting = all
	return nil
}

// Uncue makes QEMU discard the cues that were not fired. It does not block.
func (m *Monitor) Uncue() {
	m.mu.Lock()
	all := slices.Concat(m.cues.waiting, m.cues.spent)
	m.cues.waiting, m.cues.spent = nil, nil
	m.mu.Unlock()
	closeCues(all)
}

func closeCues(all []*qmp.Cue) {
	for _, c := range all {
		_ = c.Close() // whatever was not sent is not wanted
	}
}

// OnCue runs a command that has no result, by its cue if there is one. Unless meanwhile is nil, it is called once,
// if possible while QEMU works.
func (m *Monitor) OnCue(ctx context.Context, call *qmp.Call, meanwhile func()) error {
	if fired, err := m.fire(ctx, m.takeCue(call), meanwhile); fired || err != nil {
		return err
	}
	if meanwhile != nil {
		meanwhile()
	}
	return m.Batch(ctx, call)
}

// takeCue returns the cue of a command and counts it as spent. It returns nil if there is none.
func (m *Monitor) takeCue(call *qmp.Call) *qmp.Cue {
	m.mu.Lock()
	defer m.mu.Unlock()
	i := slices.IndexFunc(m.cues.waiting, func(c *qmp.Cue) bool { return c.Is(call) })
	if i < 0 {
		return nil
	}
	c := m.cues.waiting[i]
	m.cues.waiting, m.cues.spent = slices.Delete(m.cues.waiting, i, i+1), append(m.cues.spent, c)
	return c
}

// fire completes a command and waits for its reply. It does not fire a cue that is nil or broken.
func (m *Monitor) fire(ctx context.Context, c *qmp.Cue, meanwhile func()) (fired bool, _ error) {
	if c == nil {
		return false, nil
	}
	if _, err := m.Client(ctx); err != nil { // waits for overdue cues
		return false, err
	}
	// From here on Uncue must leave the connection open, because only it tells when the command is done.
	m.mu.Lock()
	m.cues.spent = slices.DeleteFunc(m.cues.spent, func(o *qmp.Cue) bool { return o == c })
	m.mu.Unlock()
	var err error
	if fired = c.Fire() == nil; fired {
		if meanwhile != nil {
			meanwhile()
		}
		err = c.Await(ctx)
	}
	m.mu.Lock()
	detached := m.detached
	switch {
	case detached:
	case errors.Is(err, qmp.ErrUnanswered):
		m.cues.overdue = append(m.cues.overdue, c)
	default:
		m.cues.spent = append(m.cues.spent, c)
	}
	m.mu.Unlock()
	if detached {
		closeCues([]*qmp.Cue{c})
	}
	return fired, m.Explain(ctx, err)
}

// awaitOverdue waits until QEMU has answered all cues that were fired, or has closed their connections.
//
// Preconditions: the caller holds dialling.
func (m *Monitor) awaitOverdue(ctx context.Context) error {
	m.mu.Lock()
	overdue := slices.Clone(m.cues.overdue)
	m.mu.Unlock()
	for _, c := range overdue {
		if err := c.Await(ctx); err != nil && ctx.Err() != nil {
			return err
		}
		m.mu.Lock()
		m.cues.overdue = slices.DeleteFunc(m.cues.overdue, func(o *qmp.Cue) bool { return o == c })
		m.mu.Unlock()
		closeCues([]*qmp.Cue{c})
	}
	return nil
}

// closeAllCues is Uncue for a Monitor that is detached.
func (m *Monitor) closeAllCues() {
	m.mu.Lock()
	m.cues.spent, m.cues.overdue = append(m.cues.spent, m.cues.overdue...), nil
	m.mu.Unlock()
	m.Uncue()
}

// StopCall returns the command for which StopOnCue needs a cue.
func StopCall() *qmp.Call { return &qmp.Call{Name: "stop"} }

// ContCall returns the command for which EndOnCue needs a cue.
func ContCall() *qmp.Call { return &qmp.Call{Name: "cont"} }

// StopOnCue pauses the guest by its cue, and follows the pause. It returns no Pause unless the events prove that this
// command has paused a guest that ran. The caller must then send stop again and query the run state.
//
// Every change of the run state from running sends the event STOP (do_vm_stop in system/cpus.c).
func (m *Monitor) StopOnCue(ctx context.Context) (*Pause, error) {
	c := m.takeCue(StopCall())
	if c != nil && saw(c) {
		fired, err := m.fire(ctx, c, nil)
		if err != nil {
			return nil, err
		}
		if fired && saw(c, "STOP") {
			pause, err := m.WatchPause(ctx)
			if err == nil {
				pause.witness = c
			}
			return pause, err
		}
	}
	m.Uncue()
	return nil, nil
}

// EndOnCue resumes the guest by its cue, if the guest has certainly not run since StopOnCue. QEMU sends RESUME before
// it starts the vCPUs (vm_prepare_start in system/cpus.c). Without an error and without ended, the caller must resume
// the guest in the ordinary way.
func (m *Monitor) EndOnCue(ctx context.Context, p *Pause) (ended bool, err error) {
	if p.witness == nil || !p.Lasts() {
		return false, nil
	}
	return m.fire(ctx, m.takeCue(ContCall()), nil)
}

// harmless lists events that a guest or a checkpoint causes all the time, and that leave the run state as it is.
var harmless = []string{"RTC_CHANGE", "VSERPORT_CHANGE", "NIC_RX_FILTER_CHANGED", "JOB_STATUS_CHANGE"}

// saw reports whether a cue has seen exactly these events, apart from harmless ones.
func saw(c *qmp.Cue, want ...string) bool {
	events, err := c.Events()
	events = slices.DeleteFunc(events, func(name string) bool { return slices.Contains(harmless, name) })
	return err == nil && slices.Equal(events, want)
}
