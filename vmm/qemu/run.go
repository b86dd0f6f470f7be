package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"

	"fermata/vmm"
	"fermata/vmm/qemu/devstate"
	"fermata/vmm/qemu/disk"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
)

// inTurn calls f while no other call works on the machine. It prefixes errors with what and the
// guest's name, so what must end with the word guest.
func (m *Machine) inTurn(ctx context.Context, what string, f func() error) error {
	if err := m.turn.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("%s %s: another operation on it is still in progress: %w", what, m.Name(), context.Cause(ctx))
	}
	defer func() {
		m.turn.Release(1)
		if m.monitor.Detached() {
			m.closeSaver(ctx)
		}
	}()
	if err := f(); err != nil {
		return fmt.Errorf("%s %s: %w", what, m.Name(), err)
	}
	return nil
}

// closeSaver closes the saver of a detached machine. If a call is in progress, it closes the saver
// when it ends.
func (m *Machine) closeSaver(ctx context.Context) {
	if m.turn.TryAcquire(1) {
		m.saver.Close(ctx)
		m.turn.Release(1)
	}
}

// Stop implements vmm.Machine. It sends the command even if the guest is already
// stopped, because the command also drains block I/O.
func (m *Machine) Stop(ctx context.Context) error {
	return m.inTurn(ctx, "stop guest", func() error {
		err := m.disks.AroundStop(ctx, func() error {
			pause, err := m.monitor.StopOnCue(ctx)
			if pause == nil && err == nil {
				pause, err = m.stopAndAsk(ctx)
			}
			if err == nil {
				m.pause.Store(pause)
			}
			return err
		})
		if err != nil {
			return err
		}
		return m.disks.Confirm(ctx)
	})
}

// stopAndAsk stops the guest and queries its run state. It returns no Pause if the guest has failed.
func (m *Machine) stopAndAsk(ctx context.Context) (*monitor.Pause, error) {
	status, err := m.command(ctx, "stop", func(s vmm.Status) bool { return s != vmm.StatusRunning && s != vmm.StatusIOError })
	if err != nil || status != vmm.StatusPaused {
		return nil, err
	}
	return m.monitor.WatchPause(ctx)
}

// Continue implements vmm.Machine.
func (m *Machine) Continue(ctx context.Context) error {
	return m.inTurn(ctx, "continue guest", func() error {
		defer m.closeReloaded(ctx)
		if pause := m.pause.Load(); pause != nil {
			return m.endPause(ctx, pause)
		}
		incoming, err := m.monitor.Incoming(ctx)
		if err != nil {
			return err
		}
		if incoming {
			return vmm.ErrIncoming
		}
		_, err = m.command(ctx, "cont", func(s vmm.Status) bool { return s == vmm.StatusRunning })
		return err
	})
}

// StillPaused reports whether the guest has been paused ever since this handle's latest Stop.
func (m *Machine) StillPaused(ctx context.Context) (bool, error) {
	pause := m.pause.Load()
	if pause == nil {
		return false, nil
	}
	now, err := m.monitor.State(ctx) // its reply follows all events
	if err != nil {
		return false, err
	}
	return pause.Lasts() && monitor.CheckPaused(now) == nil, nil
}

// endPause resumes a guest that this handle has paused, and checks that nobody else has done so.
func (m *Machine) endPause(ctx context.Context, pause *monitor.Pause) error {
	switch ended, err := m.monitor.EndOnCue(ctx, pause); {
	case err != nil:
		return err
	case ended:
		m.pause.Store(nil)
		return nil
	}
	var before qmp.RunState
	if err := m.monitor.Batch(ctx, &qmp.Call{Name: "query-status", Result: &before}, &qmp.Call{Name: "cont"}); err != nil {
		return err
	}
	m.pause.Store(nil)
	if before.Running || monitor.FailureOf(before) != "" || pause.Resumes() > 1 { // one is ours
		return vmm.ErrRan
	}
	return nil
}

// command runs a monitor command and returns the guest's status after it. An unwanted status means
// that the guest failed at once, or that somebody else controls it, too.
func (m *Machine) command(ctx context.Context, name string, wanted func(vmm.Status) bool) (vmm.Status, error) {
	var s qmp.RunState
	if err := m.monitor.Batch(ctx, &qmp.Call{Name: name}, &qmp.Call{Name: "query-status", Result: &s}); err != nil {
		return 0, err
	}
	m.monitor.Saw(s)
	switch status := monitor.StatusOf(s); {
	case wanted(status):
		return status, nil
	case status == vmm.StatusIOError:
		return status, vmm.ErrIOError
	default:
		return status, fmt.Errorf("the monitor accepted %s, but the guest is %s (%s)", name, status, s.Status)
	}
}

// checkStopped returns vmm.ErrNotStopped unless the guest is paused. During this handle's pause, it
// relies on events. Continue returns ErrRan if one of them was still on its way.
func (m *Machine) checkStopped(ctx context.Context) error {
	if pause := m.pause.Load(); pause != nil && pause.Lasts() {
		return nil
	}
	now, err := m.monitor.State(ctx)
	if err != nil {
		return err
	}
	return monitor.CheckPaused(now)
}

// ReadySave prepares the next SaveDevices, to shorten the guest's pause. It returns an error if
// the machine cannot be saved, for example because its owner has plugged in a device, a disk or
// memory since the last save. The error names the obstacle.
func (m *Machine) ReadySave(ctx context.Context) error {
	return m.inTurn(ctx, "prepare to save guest", func() error {
		if err := m.owner.savable(ctx, m.monitor); err != nil {
			return err
		}
		return m.saver.Ready(ctx)
	})
}

// SaveDevices implements vmm.Machine. With SaveMigrate, the block devices are
// inactive until Continue.
func (m *Machine) SaveDevices(ctx context.Context) (state []byte, err error) {
	err = m.saving(ctx, func() (err error) {
		state, err = m.saver.Save(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	return state, nil
}

// CaptureDevices is SaveDevices in two parts, to shorten the pause. It does what needs a stopped guest. The returned
// function does the rest, and must be called before the next ReadySave.
func (m *Machine) CaptureDevices(ctx context.Context) (devstate.Captured, error) {
	var captured devstate.Captured
	err := m.saving(ctx, func() (err error) {
		captured, err = m.saver.Capture(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) (state []byte, err error) {
		err = m.inTurn(ctx, "save devices of guest", func() (err error) {
			state, err = captured(ctx)
			return err
		})
		return state, err
	}, nil
}

// saving calls save, and checks that the guest is paused from before that call until after it.
func (m *Machine) saving(ctx context.Context, save func() error) error {
	return m.inTurn(ctx, "save devices of guest", func() error {
		if err := m.checkStopped(ctx); err != nil {
			return err
		}
		if err := m.owner.stillSavable(ctx, m.monitor); err != nil {
			return err
		}
		if err := save(); err != nil {
			return err
		}
		pause := m.pause.Load()
		if pause == nil || pause.Lasts() {
			return nil
		}
		if _, err := m.monitor.State(ctx); err != nil { // its reply follows all events
			return err
		}
		if pause.Resumes() > 0 {
			return fmt.Errorf("%w: somebody else has resumed it", vmm.ErrNotStopped)
		}
		return nil
	})
}

// LoadDevices implements vmm.Machine.
func (m *Machine) LoadDevices(ctx context.Context, state []byte) (loaded vmm.Loaded, err error) {
	err = m.inTurn(ctx, "load devices of guest", func() error {
		loaded, err = devstate.Load(ctx, m.devices, state)
		return err
	})
	if err != nil {
		return vmm.Loaded{}, err
	}
	return loaded, nil
}

// FlushDisks implements vmm.DiskFlusher.
func (m *Machine) FlushDisks(ctx context.Context) error {
	if err := m.disks.Flush(ctx); err != nil {
		return fmt.Errorf("check the disks of guest %s: %w", m.Name(), err)
	}
	return nil
}

// FlushAside is like FlushDisks, but may be called at any time, and needs no EndFlushes.
func (m *Machine) FlushAside(ctx context.Context) error { return m.disks.FlushAside(ctx) }

// EndFlushes removes what FlushDisks has added to the machine. Until then, no disk can be resized.
// It also returns borrowed disks, and keeps trying in the background if that fails.
func (m *Machine) EndFlushes(ctx context.Context) error {
	if err := m.disks.Return(ctx); err != nil {
		m.tidyDisks(ctx)
		return err
	}
	return m.disks.EndFlushes(ctx)
}

// DiskSizes returns the size of each disk in bytes, by its name.
func (m *Machine) DiskSizes(ctx context.Context) (map[string]int64, error) { return m.disks.Sizes(ctx) }

// DiskErrors implements vmm.DiskWatcher.
func (m *Machine) DiskErrors(ctx context.Context) ([]vmm.DiskError, error) {
	all, err := m.disks.Errors(ctx)
	if err != nil {
		return nil, fmt.Errorf("query disk errors of guest %s: %w", m.Name(), err)
	}
	for i, e := range all {
		all[i] = m.blameImage(e)
	}
	return all, nil
}

// SnapshotDisk implements vmm.DiskSnapshotter.
func (m *Machine) SnapshotDisk(ctx context.Context, name string, scratch *os.File, limit int64) (vmm.DiskSnapshot, error) {
	var s *disk.Snapshot
	err := fmt.Errorf("%w: the machine is saved by migration, which a snapshot of its disks would prevent", vmm.ErrUnsupported)
	if m.state.Config.Save != SaveMigrate {
		s, err = m.disks.Snapshot(ctx, name, scratch, limit)
	}
	if err != nil {
		return nil, fmt.Errorf("prepare a snapshot of disk %s of guest %s: %w", name, m.Name(), err)
	}
	return diskSnapshot{s, m}, nil
}

// diskSnapshot is a snapshot of a disk of machine.
type diskSnapshot struct {
	*disk.Snapshot
	machine *Machine
}

// Fix implements vmm.DiskSnapshot.
func (s diskSnapshot) Fix(ctx context.Context) error {
	if err := s.machine.checkStopped(ctx); err != nil {
		return err
	}
	return s.Snapshot.Fix(ctx)
}

// Close implements vmm.DiskSnapshot. The next snapshot may be hours away, and until then a filter that
// stays would slow down the guest's writes and fill its scratch file.
func (s diskSnapshot) Close(ctx context.Context) error {
	err := s.Snapshot.Close(ctx)
	if err != nil {
		go keepTidying(func(ctx context.Context) error {
			return errors.Join(s.Snapshot.Close(ctx), s.machine.disks.Tidy(ctx)) // Close may have started an NBD server
		})
	}
	return err
}
