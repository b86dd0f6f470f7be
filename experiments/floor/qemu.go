package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"fermata/vmm/qmp"
)

// shortestPause stops the guest in a machine's directory, saves its devices and continues it. It returns how long
// that took. No checkpoint may be in progress, because it uses the agent's monitors.
func shortestPause(ctx context.Context, dir string) (_ time.Duration, err error) {
	fd, err := unix.MemfdCreate("floor", unix.MFD_CLOEXEC)
	if err != nil {
		return 0, os.NewSyscallError("memfd_create", err)
	}
	stream := os.NewFile(uintptr(fd), "device state")
	defer func() { err = errors.Join(err, stream.Close()) }()
	lent, err := os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", fd), os.O_WRONLY, 0) // QEMU wants exactly this mode
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, lent.Close()) }()
	var set qmp.FDSet
	if err := ask(ctx, dir, func(c *qmp.Client) (err error) { set, err = c.AddFD(ctx, lent); return err }); err != nil {
		return 0, err
	}
	defer func() {
		err = errors.Join(err, ask(ctx, dir, func(c *qmp.Client) error { return c.RemoveFD(ctx, set) }))
	}()

	save := struct {
		Filename string `json:"filename"`
		Live     bool   `json:"live"`
	}{Filename: fmt.Sprintf("/dev/fdset/%d", set.ID)}
	var cues []*qmp.Cue
	for i, call := range []*qmp.Call{{Name: "stop"}, {Name: "xen-save-devices-state", Arguments: save}, {Name: "cont"}} {
		cue, cueErr := qmp.NewCue(ctx, filepath.Join(dir, fmt.Sprintf("cue%d.sock", i)), call)
		if cueErr != nil {
			return 0, cueErr
		}
		defer func() { err = errors.Join(err, cue.Close()) }()
		cues = append(cues, cue)
	}
	begun := time.Now()
	for _, cue := range cues {
		if err := cue.Fire(); err != nil {
			return 0, err
		}
		if err := cue.Await(ctx); err != nil {
			return 0, err
		}
	}
	return time.Since(begun), nil
}

// ask uses the watchdog's monitor for a moment. QEMU would otherwise send events to it during the pause.
func ask(ctx context.Context, dir string, use func(*qmp.Client) error) error {
	client, err := qmp.Dial(ctx, filepath.Join(dir, "guard.sock"))
	if err != nil {
		return err
	}
	return errors.Join(use(client), client.Close())
}
