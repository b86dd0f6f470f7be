package devstate

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/qcow2"
	"fermata/vmm/qmp"
)

// reloadName is the name of the block node and of the job with which QEMU loads a state again.
const reloadName = "fermata-state"

// CanReload returns an error unless Reload is possible for a machine and a state. It changes nothing.
func CanReload(ctx context.Context, m Machine, saver Saver, record []byte) error {
	state, err := decodeRecord(record)
	if err != nil {
		return err
	}
	if _, byXen := saver.(*xenSaver); !byXen || state.method != methodXen || len(state.blocks) == 0 {
		return fmt.Errorf("%w: the checkpoint's device state is of a kind that needs a new QEMU", vmm.ErrUnsupported)
	}
	if m.EmulatedCPUs > 0 {
		if _, err := findCounters(state.stream, m.EmulatedCPUs); err != nil {
			return err
		}
		if err := m.canCountTranslations(ctx); err != nil {
			return err
		}
	}
	// Reload resets the machine, and a reset copies these files into guest memory again (rom_reset in hw/core/loader.c).
	roms, err := m.Monitor.Human(ctx, "info roms")
	if err == nil && strings.Contains(roms, "mem=ram") {
		err = fmt.Errorf("%w: QEMU would load the guest's kernel over its memory", vmm.ErrUnsupported)
	}
	return err
}

// Reload is Load for a machine that has run, and follows Abandon. It uses snapshot-load, because the commands that load
// a stream directly abort on such a machine.
//
// On error: the machine may have been reset, and must not run.
func Reload(ctx context.Context, m Machine, saver Saver, record []byte) (err error) {
	state, err := decodeRecord(record)
	if err != nil {
		return err
	}
	if err := m.checkSize(int64(len(state.stream))); err != nil {
		return err
	}
	if m.EmulatedCPUs > 0 {
		present, err := presentStream(ctx, saver)
		if err != nil {
			return fmt.Errorf("read QEMU's clock: %w", err)
		}
		if state.stream, err = withTicksOf(state.stream, present, m.EmulatedCPUs); err != nil {
			return err
		}
	}
	stream, err := m.incomingStream(state.stream, state.blocks)
	if err != nil {
		return err
	}
	if err := errors.Join(m.ignoreShared(ctx, false), m.keepQuiet(ctx), m.addState(ctx, stream)); err != nil {
		return err
	}
	if err := m.Monitor.Batch(ctx, loadCall()); err != nil {
		return err
	}
	if failure, err := m.awaitLoadJob(ctx); err != nil {
		return err
	} else if failure != "" {
		return fmt.Errorf("QEMU cannot load the state: %s: %s", failure, m.Monitor.Said())
	}
	err = m.Monitor.Batch(ctx, dismissCall(),
		&qmp.Call{Name: "blockdev-del", Arguments: map[string]string{"node-name": reloadName}})
	if err == nil && m.EmulatedCPUs > 0 {
		err = m.awaitNoTranslations(ctx)
	}
	return err
}

// loadCall begins the job that loads the state of addState.
func loadCall() *qmp.Call {
	return &qmp.Call{Name: "snapshot-load", Arguments: struct {
		Job     string   `json:"job-id"`
		Tag     string   `json:"tag"`
		State   string   `json:"vmstate"`
		Devices []string `json:"devices"`
	}{reloadName, qcow2.StateTag, reloadName, []string{reloadName}}}
}

func dismissCall() *qmp.Call {
	return &qmp.Call{Name: "job-dismiss", Arguments: map[string]string{"id": reloadName}}
}

// presentStream returns the stream of a paused machine, without the cost of reading its firmware.
func presentStream(ctx context.Context, saver Saver) ([]byte, error) {
	s, byXen := saver.(*xenSaver)
	if !byXen { // a migration would leave the disks inactive
		return nil, vmm.ErrUnsupported
	}
	s.ahead = nil
	if err := s.openFile(ctx); err != nil {
		return nil, err
	}
	if err := s.file.empty(); err != nil {
		return nil, err
	}
	if err := s.Monitor.Batch(ctx, s.saveCall()); err != nil {
		return nil, err
	}
	return s.readStream()
}

// CloseReloaded makes QEMU close the states that Reload has given it. The guest must run: QEMU 7.2 keeps a descriptor
// that is removed during a pause (monitor_fdset_cleanup in monitor/misc.c).
func CloseReloaded(ctx context.Context, m Machine) error {
	client, err := m.Monitor.Client(ctx)
	if err != nil {
		return err
	}
	return client.RemoveLabelledFDs(ctx, reloadName)
}

// stateNode is BlockdevOptions for an image in memory.
type stateNode struct {
	Driver   string          `json:"driver"`
	Name     string          `json:"node-name,omitempty"`
	Filename string          `json:"filename,omitempty"`
	Locking  string          `json:"locking,omitempty"`
	Cache    map[string]bool `json:"cache,omitempty"`
	File     *stateNode      `json:"file,omitempty"`
}

// addState gives QEMU a block node with a snapshot of the stream.
func (m Machine) addState(ctx context.Context, stream []byte) (err error) {
	image, err := qcow2.WithState(stream)
	if err != nil {
		return err
	}
	fd, err := unix.MemfdCreate(reloadName, unix.MFD_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("memfd_create", err)
	}
	file := os.NewFile(uintptr(fd), reloadName)
	defer func() { err = errors.Join(err, file.Close()) }()
	if _, err := file.Write(image); err != nil {
		return err
	}
	client, err := m.Monitor.Client(ctx)
	if err != nil {
		return err
	}
	set, err := client.AddLabelledFD(ctx, file, reloadName)
	if err != nil {
		return m.Monitor.Explain(ctx, err)
	}
	err = m.Monitor.Execute(ctx, "blockdev-add", stateNode{
		Driver: "qcow2", Name: reloadName, Cache: map[string]bool{"no-flush": true},
		File: &stateNode{Driver: "file", Filename: fmt.Sprintf("/dev/fdset/%d", set.ID), Locking: "off"},
	}, nil)
	return errors.Join(err, m.Monitor.Explain(ctx, client.RemoveFD(ctx, set))) // the node keeps the file open
}

// awaitLoadJob waits for the end of the job of loadCall, and returns why it has failed, or "".
func (m Machine) awaitLoadJob(ctx context.Context) (failure string, err error) {
	err = wait.Backoff(ctx, loadPollFirst, loadPollMost, func() (bool, error) {
		var jobs []struct{ ID, Status, Error string }
		if err := m.Monitor.Execute(ctx, "query-jobs", nil, &jobs); err != nil {
			return false, err
		}
		for _, job := range jobs {
			if job.ID == reloadName {
				failure = job.Error
				return job.Status == "concluded", nil
			}
		}
		return false, errors.New("QEMU has lost the job that loads the state")
	})
	return failure, err
}
