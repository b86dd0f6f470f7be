// Command fermata-init is the first process of a container's guest, and Fermata's programs in it, such as ssh.
// The command line copies it into the guest's initramfs; see docs/containers.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"fermata/cmd/internal/container/pid1"
	"fermata/cmd/internal/container/pid1/environ"
	"fermata/cmd/internal/container/pid1/health"
	"fermata/cmd/internal/container/pid1/launch"
	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/pid1/sshclient"
	"fermata/cmd/internal/container/pid1/sshd"
	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/cmd/internal/container/pid1/ulimit"
	"fermata/cmd/internal/container/pid1/witness"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/share"
	"fermata/cmd/internal/share/guest"
	"fermata/cmd/internal/tasks/srun"
)

// entry is one thing that this program can do.
type entry struct {
	run      func(args []string) (status int) // it gets the arguments behind its name
	anywhere bool                             // it also works in a guest that is no container
}

// programs are chosen by the name of a link; package initramfs makes these.
var programs = map[string]entry{
	"halt":     {run: plain(shutdown("halt", pid1.PowerOff))},
	"poweroff": {run: plain(shutdown("poweroff", pid1.PowerOff))},
	"reboot":   {run: plain(shutdown("reboot", pid1.Reboot))},
	"scontrol": {run: plain(srun.Control)},
	"srun":     {run: srun.Guest{Self: plan.Init, SSH: plan.Commands + "/ssh", Dir: "/dev/shm"}.Main},
	"ssh":      {run: sshclient.Main},
}

// subcommands are chosen by the first argument.
var subcommands = map[string]entry{
	plan.DataArgument:         {run: plain(printData), anywhere: true},
	plan.ExecArgument:         {run: become},
	plan.HealthArgument:       {run: health.Main},
	ulimit.Argument:           {run: becomeLimited},
	environ.PrintArgument:     {run: environ.Print},
	environ.RunscriptArgument: {run: becomeEntryPoint},
	launch.EnterArgument:      {run: launch.Enter},
	plan.LaunchArgument:       {run: launch.Main},
	plan.PrepareArgument:      {run: plain(launch.Prepare)},
	share.Command:             {run: plain(guest.Main), anywhere: true},
	srun.NodeArgument:         {run: plain(srun.Node)},
	srun.RankArgument:         {run: plain(srun.Rank)},
	sshd.FilesArgument:        {run: plain(func([]string) error { return sshd.ServeFiles() })},
	testimony.TalkArgument:    {run: plain(witness.Talk)},
}

func main() {
	e, args := choose(filepath.Base(os.Args[0]), os.Args[1:])
	// As the first process of an ordinary container, it would mount and format disks.
	if _, noPlan := os.Stat(plan.File); noPlan != nil && !e.anywhere {
		os.Exit(fail(1, fmt.Errorf("it runs only in the guests that fermata makes of containers: %w", noPlan)))
	}
	os.Exit(e.run(args))
}

func choose(name string, args []string) (_ entry, rest []string) {
	if os.Getpid() == 1 {
		return entry{run: func([]string) int { pid1.Main(); return 1 }}, nil
	}
	if e, is := programs[name]; is {
		return e, args
	}
	if len(args) > 0 {
		if e, is := subcommands[args[0]]; is {
			return e, args[1:]
		} else if args[0] == plan.AbilitiesArgument {
			return entry{run: plain(printAbilities), anywhere: true}, nil
		}
	}
	return entry{run: plain(func([]string) error { return errors.New("it is running already") })}, nil
}

func printAbilities([]string) error {
	names := slices.AppendSeq(slices.Collect(maps.Keys(programs)), maps.Keys(subcommands))
	slices.Sort(names)
	_, err := fmt.Println(strings.Join(names, "\n"))
	return err
}

// plain adapts a function whose errors have the status 1.
func plain(run func(args []string) error) func([]string) int {
	return func(args []string) int {
		if err := run(args); err != nil {
			return fail(1, err)
		}
		return 0
	}
}

// shutdown returns a command that signals the init. In the place of the image's BusyBox, it keeps that program's -f.
func shutdown(name string, request syscall.Signal) func([]string) error {
	return func(args []string) error {
		forced := slices.ContainsFunc(args, func(a string) bool { return a == "-f" || a == "-nf" || a == "-fn" })
		if forced && filepath.IsAbs(os.Args[0]) && filepath.Dir(os.Args[0]) != plan.Commands {
			return syscall.Exec(plan.BusyBox, append([]string{name}, args...), nil)
		}
		if os.Geteuid() != 0 {
			return errors.New("only root may do that; log in as root@CLUSTER/GUEST")
		}
		return syscall.Kill(1, request)
	}
}

func become(args []string) int {
	err := launch.Become(args, os.Environ())
	return fail(process.StatusOf(err), err)
}

func becomeEntryPoint(args []string) int {
	command, err := environ.OfRunscript(context.Background(), args)
	if err != nil {
		return fail(1, err)
	}
	return become(command)
}

func becomeLimited(args []string) int {
	command, err := ulimit.Apply(args)
	if err != nil {
		return fail(1, err)
	}
	return become(command)
}

func fail(status int, err error) int {
	fmt.Fprintf(os.Stderr, "%s: %v\n", filepath.Base(os.Args[0]), err)
	return status
}
