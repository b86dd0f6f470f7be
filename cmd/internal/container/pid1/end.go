package pid1

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
	"fermata/protocol/wait"
)

const (
	// grace is the time between SIGTERM and SIGKILL for the processes that the program leaves behind.
	grace = 10 * time.Second
	// repeatEvery is the time between two lines that end a job.
	repeatEvery = 5 * time.Second
)

// end ends the guest in the way of its use, and never returns. It reports before it waits for a disk, which may stall.
func (g *guest) end(o outcome) {
	g.relay.flush()
	if o.status != 0 && g.Use == plan.Service {
		fmt.Printf("\n%s", plan.Crashes)
	}
	if say("%s", o.reason); o.status == 0 {
		g.shutDown(false)
	}
	if g.Use == plan.Service {
		unix.Sync()
		drainConsole()
		os.Exit(o.status) // the kernel panics, which recovery and campaigns take for a failure
	}
	// Powering off would pass for success, if the next attempt of the job began from a checkpoint behind this line.
	go unix.Sync()
	for {
		fmt.Printf("\nfermata-exit %d\n", o.status)
		time.Sleep(repeatEvery)
	}
}

// stopProgram does what "docker stop" does: the program alone gets its signal, and later SIGKILL.
func (g *guest) stopProgram(p *process.Process) {
	select {
	case <-p.Done():
		return
	default:
	}
	_ = unix.Kill(p.PID, unix.Signal(g.StopSignal)) // it may just have ended
	select {
	case <-p.Done():
		g.relay.flush()
		say("%s %s", g.Command[0], p.Wait())
	case <-time.After(g.StopTimeout):
		_ = unix.Kill(p.PID, unix.SIGKILL)
		g.relay.flush()
		say("%s still runs %s after its stop signal, and is killed", g.Command[0], g.StopTimeout)
	}
}

// shutDown ends all processes, and powers off or reboots. It never returns.
func (g *guest) shutDown(reboot bool) {
	for _, s := range []unix.Signal{unix.SIGTERM, unix.SIGKILL} {
		_ = unix.Kill(-1, s) // there may be none
		poll(grace, func() bool { return !g.table.Reap() })
	}
	g.relay.flush()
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
