package pid1

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/depend"
	"fermata/cmd/internal/container/pid1/environ"
	"fermata/cmd/internal/container/pid1/health"
	"fermata/cmd/internal/container/pid1/leftover"
	"fermata/cmd/internal/container/pid1/mounts"
	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/pid1/program"
	"fermata/cmd/internal/container/pid1/ulimit"
	"fermata/cmd/internal/container/plan"
)

// changesDir leads to the root of the writable disk.
func (g *guest) changesDir() string { return fmt.Sprint("/proc/self/fd/", g.changes.Fd()) }

// furnish makes the settings and the mounts that the specification adds to the image.
func (g *guest) furnish(s seed) error {
	for _, name := range slices.Sorted(maps.Keys(g.Sysctls)) {
		if err := os.WriteFile("/proc/sys/"+strings.ReplaceAll(name, ".", "/"), []byte(g.Sysctls[name]), 0); err != nil {
			return fmt.Errorf("set the sysctl %s: %w", name, err)
		}
	}
	if g.ShmBytes > 0 {
		const flags = unix.MS_REMOUNT | unix.MS_NOSUID | unix.MS_NODEV
		if err := mount("shm", "/dev/shm", "tmpfs", flags, fmt.Sprint("size=", g.ShmBytes)); err != nil {
			return err
		}
	}
	if err := ulimit.Allow(g.Ulimits); err != nil {
		return err
	}
	return mounts.Attach(g.Mounts, g.changesDir()+"/mounts", s.diskBefore)
}

// supervise starts the program unless that has to wait, and answers questions about it. It returns nil unless it fails.
func (g *guest) supervise() *program.Outcome {
	peers, err := depend.Open(g.name, g.keys.Secret)
	if err != nil {
		return program.Broken(err)
	}
	g.program = program.New(program.Config{
		Plan: g.Plan, Table: g.table, Peers: peers, As: g.users.ofProgram(), Dir: g.changesDir(),
		Start: g.startProgram, Tidy: g.tidy, Interrupt: g.witness.Suspend,
		Say: func(format string, args ...any) {
			g.relay.flush()
			say(format, args...)
		},
	})
	if o := g.program.Begin(); o != nil {
		return o
	}
	if g.program.Standing() == depend.Waiting {
		g.witness.Suspend()
	}
	go peers.Serve(g.program.Standing)
	if err := health.Serve(g.program.Examine); err != nil {
		say("nobody can ask for the container's health: %v", err)
	}
	return nil
}

// startProgram begins each run of the program.
func (g *guest) startProgram(in process.Starter) (*process.Process, error) {
	command, as := g.Command, g.users.ofProgram()
	if environ.IsDockerRunscript(command[0]) {
		command = append([]string{plan.Init, environ.RunscriptArgument}, command...)
	}
	if len(g.Ulimits) > 0 && as.CanStart(command[0]) { // otherwise the start says what is wrong
		command = ulimit.Around(command, g.Ulimits)
	}
	defer g.witness.Resume()
	return g.start(in, as, true, command...)
}

// tidy prepares for another run. The program's directories may have been in memory.
func (g *guest) tidy() error {
	if !g.Use.HasCommand() { // the command of a job goes on, and MPI keeps its state in these places
		leftover.Remove(g.Mounts)
	}
	as := g.users.ofProgram()
	_ = makeFor(as, cmp.Or(as.Home, "/"), false) // a container needs no home
	return makeFor(as, as.Dir, false)
}
