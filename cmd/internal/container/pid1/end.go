package pid1

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
	"fermata/protocol/wait"
)

const (
	// grace is the time between SIGTERM and SIGKILL, as with "docker stop".
	grace = 10 * time.Second
	// repeatEvery is the time between two lines that end a job.
	repeatEvery = 5 * time.Second
)

// end ends the guest in the way of its use, and never returns.
func (g *guest) end(status int) {
	if status == 0 {
		g.shutDown(false)
	}
	unix.Sync()
	// Powering off would pass for success, if the next attempt of the job began from a checkpoint behind this line.
	for g.Use != plan.Service {
		fmt.Printf("\nfermata-exit %d\n", status)
		time.Sleep(repeatEvery)
	}
	drainConsole()
	os.Exit(status) // the kernel panics, which recovery and campaigns take for a failure
}

// shutDown ends all processes, and powers off or reboots. It never returns.
func (g *guest) shutDown(reboot bool) {
	for _, s := range []unix.Signal{unix.SIGTERM, unix.SIGKILL} {
		_ = unix.Kill(-1, s) // there may be none
		poll(grace, func() bool { return !g.table.Reap() })
	}
	unix.Sync()
	drainConsole()
	how := unix.LINUX_REBOOT_CMD_POWER_OFF
	if reboot {
		how = unix.LINUX_REBOOT_CMD_RESTART
	}
	say("cannot shut down: %v", unix.Reboot(how))
	os.Exit(notSetUp)
}

// poll waits for a condition, but goes on without it after a limit.
func poll(limit time.Duration, done func() bool) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	_ = wait.Until(ctx, 10*time.Millisecond, func() (bool, error) { return done(), nil })
}
