package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"time"

	"fermata/internal/atomicfile"
	"fermata/protocol/failpoint"
	"fermata/protocol/wait"
)

const (
	failpointsDir = "armed"
	restartDelay  = 200 * time.Millisecond
	// statusPanic is how the Go runtime ends a program, and how a daemon refuses its settings.
	statusPanic = 2
)

// supervise starts the daemon again whenever it has ended, as systemd does.
func (h *Host) supervise(ctx context.Context) {
	for {
		if err := h.runDaemon(ctx); err != nil {
			h.crash.CompareAndSwap(nil, &err)
		}
		if wait.For(ctx, restartDelay) != nil {
			return
		}
	}
}

func (h *Host) runDaemon(ctx context.Context) error {
	log, err := os.OpenFile(h.logPath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := h.command(ctx, h.rig.cfg.Fermata, string(h.role), "--config", h.rig.Path(h.Name+".yaml"))
	if h.rig.cfg.Debug && h.role == Agent {
		cmd.Args = append(cmd.Args, "--log-level", "debug")
	}
	cmd.Env = append(os.Environ(), failpoint.DirEnv+"="+h.rig.Path(failpointsDir))
	cmd.Stdout, cmd.Stderr = log, log
	h.down.Lock()
	h.since.Store(time.Now().UnixNano())
	defer h.since.Store(0)
	err = cmd.Start()
	h.daemon.Store(cmd.Process)
	h.down.Unlock()
	if err != nil {
		return err
	}
	if exit, ok := errors.AsType[*exec.ExitError](cmd.Wait()); ok && exit.ExitCode() == statusPanic {
		return fmt.Errorf("the %s of %s has crashed, see %s", h.role, h.Name, log.Name())
	}
	return nil
}

// RanAt reports whether the daemon has been running since a time.
func (h *Host) RanAt(t time.Time) bool {
	since := h.since.Load()
	return since != 0 && since < t.UnixNano()
}

// Crashed returns an error if a daemon has ever crashed.
func (r *Rig) Crashed() error {
	for _, h := range r.Hosts() {
		if err := h.crash.Load(); err != nil {
			return *err
		}
	}
	return nil
}

// Arm replaces the failpoints of the running daemon. A binary without failpoints takes no notice.
func (h *Host) Arm(plan string) error {
	path := h.rig.Path(failpointsDir, strconv.Itoa(h.daemon.Load().Pid))
	return atomicfile.Write(path, []byte(plan), atomicfile.Options{})
}
