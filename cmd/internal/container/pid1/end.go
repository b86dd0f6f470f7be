package pid1

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/pid1/program"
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
func (g *guest) end(o *program.Outcome) {
	heading := plan.Crashes
	if o.Broken {
		heading = plan.Broken
	}
	if g.announce(heading, o); o.Status == 0 {
		g.shutDown(false)
	}
	if g.Use == plan.Service {
		unix.Sync()
		drainConsole()
		os.Exit(o.Status) // the kernel panics, which recovery and campaigns take for a failure
	}
	// Powering off would pass for success, if the next attempt of the job began from a checkpoint behind this line.
	go unix.Sync()
	for {
		fmt.Printf("\nfermata-exit %d\n", o.Status)
		time.Sleep(repeatEvery)
	}
}

// announce says why the program has ended. The failure of a service gets a heading, in the same write.
func (g *guest) announce(heading string, o *program.Outcome) {
	g.relay.flush()
	said := line("%s", o.Reason)
	if o.Status != 0 && g.Use == plan.Service {
		said = "\n" + heading + said
	}
	fmt.Print(said)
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
	os.Exit(program.NotSetUp)
}

// poll waits for a condition, but goes on without it after a limit.
func poll(limit time.Duration, done func() bool) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	_ = wait.Until(ctx, 10*time.Millisecond, func() (bool, error) { return done(), nil })
}
