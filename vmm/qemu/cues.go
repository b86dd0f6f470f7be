package qemu

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qmp"
	"fermata/vmm/undo"
)

// A launched machine has one more monitor for each command of a pause, where that command waits for its last byte
// (qmp.Cue). The agent's main monitor and the watchdog's never hold half a command.

// cuePaths returns the sockets of the monitors for stop, cont, saving the devices, and each writable disk.
func (c Config) cuePaths() (paths []string) {
	count := 3
	for _, d := range c.Disks {
		if !d.ReadOnly {
			count++
		}
	}
	for i := range count {
		paths = append(paths, filepath.Join(c.Dir, fmt.Sprintf("cue%d.sock", i)))
	}
	return paths
}

func (c Config) cueArguments() (args []string) {
	first := c.inheritedFD(c.inheritedBlock(len(c.blockPaths()))) + len(c.flashes()) // after the flash chips
	for i := range c.cuePaths() {
		args = append(args,
			"-chardev", fmt.Sprintf("socket,id=cue%d,fd=%d,server=on,wait=off", i, first+i),
			"-qmp", fmt.Sprintf("chardev:cue%d", i))
	}
	return args
}

// listenForCues returns the listeners of these monitors. The caller must close them, even after an error.
func (c Config) listenForCues(steps *undo.Stack) (files []*os.File, err error) {
	paths := c.cuePaths()
	if err := removeFiles(paths...); err != nil { // an older agent leaves them behind when it removes a machine
		return nil, err
	}
	steps.Add(func(context.Context) error { return removeFiles(paths...) })
	for _, path := range paths {
		f, err := qmp.ListenFile(path)
		if err != nil {
			return files, err
		}
		files = append(files, f)
	}
	return files, nil
}

// ReadyPause does as much of the next Stop, CaptureDevices, Continue and Fix of each disk's snapshot as is possible
// while the guest runs. Call it after ReadySave and SnapshotDisk, and call ForgetPause in the end.
//
// On error: these calls work all the same, but take longer.
func (m *Machine) ReadyPause(ctx context.Context) error {
	if m.state.Foreign != nil { // its owner may change it at any time, and it has no monitors to spare
		return nil
	}
	return m.inTurn(ctx, "prepare the pause of guest", func() error {
		m.monitor.Uncue()
		save, err := m.saver.Ahead(ctx)
		if save == nil || err != nil {
			return err
		}
		sockets := m.state.Config.cuePaths()
		if _, err := os.Stat(sockets[0]); errors.Is(err, fs.ErrNotExist) { // an older agent has launched it
			return nil
		}
		switches, err := m.disks.Switches(ctx)
		if err != nil {
			return err
		}
		calls := append([]*qmp.Call{monitor.StopCall(), monitor.ContCall(), save}, switches...)
		return m.monitor.Cue(ctx, sockets, calls[:min(len(calls), len(sockets))])
	})
}

// ForgetPause makes QEMU discard the commands that ReadyPause has begun. It is idempotent and does not block.
func (m *Machine) ForgetPause() { m.monitor.Uncue() }
