// Package pid1 is the first process of a container's guest. It makes the image the root, sets up the network, runs the
// program, and serves logins and the guest agent's port.
package pid1

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/agent"
	"fermata/cmd/internal/container/pid1/mounts"
	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/pid1/program"
	"fermata/cmd/internal/container/pid1/sshd"
	"fermata/cmd/internal/container/pid1/witness"
	"fermata/cmd/internal/container/plan"
	"fermata/protocol/login"
	"fermata/protocol/text"
)

// The signals that shut the guest down are those of systemd: SIGRTMIN+4 and SIGRTMIN+5 (systemd(1), Signals).
const (
	PowerOff = unix.Signal(38)
	Reboot   = unix.Signal(39)
)

// guest is the state of the init. Only boot writes its fields.
type guest struct {
	plan.Plan
	table   *process.Table
	changes *os.File // the root of the writable disk, which no path leads to any more
	relay   *relay   // nil: programs write to the console itself
	users   users
	keys    login.Keys
	witness *witness.Witness // nil: no campaign has asked for one
	name    string           // in the cluster
	program *program.Supervisor
}

// Main never returns.
func Main() {
	// Most signals without a handler would end a Go program, and with it the guest.
	signal.Notify(make(chan os.Signal, 1), unix.SIGPIPE)
	// These are passed on, because in other containers the program is the first process.
	forProgram := make(chan os.Signal, 8)
	signal.Notify(forProgram, unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGABRT, unix.SIGTERM, unix.SIGUSR1,
		unix.SIGUSR2)
	requests := make(chan os.Signal, 1)
	signal.Notify(requests, PowerOff, Reboot)

	g, booted := &guest{table: process.NewTable()}, make(chan *program.Outcome, 1)
	go func() { booted <- g.boot() }()
	select {
	case s := <-requests: // from the script in the user data
		g.shutDown(s == Reboot)
	case o := <-booted:
		if o != nil {
			g.end(o)
		}
	}
	g.attend(requests, forProgram)
}

// attend waits for the end of the program or for a request to shut down, and never returns.
func (g *guest) attend(requests, forProgram <-chan os.Signal) {
	if err := errors.Join(loadModules(g.LateModules), os.RemoveAll(plan.Modules)); err != nil {
		g.end(program.Broken(err))
	}
	go g.serveAgent()
	ended := make(chan *program.Outcome, 1)
	go func() { ended <- g.program.Run() }()
	var passed os.Signal
	for {
		select {
		case s := <-requests:
			if p := g.program.Stop(); p != nil {
				g.stopProgram(p)
			}
			g.shutDown(s == Reboot)
		case passed = <-forProgram:
			g.program.Signal(passed.(unix.Signal))
		case o := <-ended:
			if o == nil {
				continue
			}
			if o.Signal == passed && (passed == unix.SIGTERM || passed == unix.SIGUSR1 || passed == unix.SIGUSR2) {
				o.Reason += "; process 1 has got that signal, perhaps from BusyBox's reboot or poweroff; " +
					"use those in " + plan.Commands + " instead"
			}
			if stays := g.Restart.Stays || o.Status == 0 && g.Use.HasCommand(); o.Broken || !stays {
				g.end(o)
			}
			g.announce(plan.Fails, o)
		}
	}
}

func say(format string, args ...any) { fmt.Print(line(format, args...)) }

func line(format string, args ...any) string {
	return "\n" + plan.Prefix + text.Shown(text.OneLine(fmt.Errorf(format, args...))) + "\n"
}

// boot starts the program, and accepts logins. Its outcome is nil unless that fails.
func (g *guest) boot() *program.Outcome {
	err := g.setUp()
	var logins *sshd.Server
	if err == nil {
		logins, err = sshd.Listen(sshd.Config{
			Address: ":22", Keys: g.keys, Authorized: g.SSHKeys, Table: g.table, Identity: g.users.ofLogin,
			HostsDir: plan.Dir,
		})
	}
	if err != nil {
		return program.Broken(err)
	}
	if app := g.Environment.App; app != "" && g.RunsEntry && len(g.Command) > 0 && !process.IsProgram(g.Command[0]) {
		return &program.Outcome{
			Status: process.NotFound, Reason: fmt.Sprintf("the app %q has no %%apprun, so it needs a command", app),
		}
	}
	if o := g.supervise(); o != nil {
		return o
	}
	go logins.Serve() // only now, so that a login proves the start of a program that has no dependencies
	return nil
}

func (g *guest) setUp() error {
	written, err := os.ReadFile(plan.File)
	if err != nil {
		return err
	}
	decoder := json.NewDecoder(bytes.NewReader(written))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&g.Plan); err != nil {
		return fmt.Errorf("fermata and fermata-init are of different releases: %w", err)
	}
	if g.changes, err = enterImage(g.Plan); err != nil {
		return err
	}
	if g.Use.HasCommand() || g.Restart.Stays { // scripts and health checks start many programs
		spareEmulator()
	}
	s, err := readSeed()
	if err != nil {
		return fmt.Errorf("read the seed: %w", err)
	}
	g.name, s.Hostname = s.Hostname, cmp.Or(g.Hostname, s.Hostname)
	if err := connect(s, g.ExtraHosts); err != nil {
		return fmt.Errorf("set up the network: %w", err)
	}
	if err := errors.Join(raiseLimits(), takeConsole()); err != nil {
		return err
	}
	if followConventions(g.Plan); !g.Terminal {
		if g.relay, err = newRelay(); err != nil {
			return err
		}
	}
	if err := g.furnish(s); err != nil {
		return err
	}
	g.keys = s.keys
	if g.users, err = g.findUsers(s); err != nil {
		return err
	}
	if err := g.startWitness(); err != nil {
		return err
	}
	if err := g.runSetup(); err != nil {
		return fmt.Errorf("user data: %w", err)
	}
	return mounts.Protect(append([]plan.Mount{{Target: "/", ReadOnly: g.ReadOnly}}, g.Mounts...))
}

// raiseLimits gives programs what container engines and MPI libraries expect.
func raiseLimits() error {
	return errors.Join(
		unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 1 << 16, Max: 1 << 20}),
		unix.Setrlimit(unix.RLIMIT_MEMLOCK, &unix.Rlimit{Cur: unix.RLIM_INFINITY, Max: unix.RLIM_INFINITY}))
}

func (g *guest) runSetup() error {
	if g.Setup == "" {
		return nil
	}
	const path = plan.Dir + "/user-data"
	if err := os.WriteFile(path, []byte(g.Setup), 0o700); err != nil {
		return err
	}
	root, err := g.users.ofLogin("root")
	if err != nil {
		return err
	}
	script, err := g.start(g.table, root, false, path)
	if err != nil {
		return err
	}
	if ending := script.Wait(); ending.Status != 0 {
		return fmt.Errorf("it %s", ending)
	}
	return nil
}

func (g *guest) serveAgent() {
	a := agent.New(agent.Config{
		Start: func(args []string) (*process.Process, error) {
			return g.table.Start(process.Command{Args: args, As: g.users.ofProgram()})
		},
		Disks:   func() ([]*os.File, error) { return writableDisks(g.changes) },
		Program: g.program,
	})
	if err := a.ServePort(); err != nil {
		say("hooks will fail: %v", err)
	}
}
