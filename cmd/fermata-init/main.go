// Command fermata-init is the first process of a container's guest, and the programs ssh, reboot and poweroff in it.
// The command line copies it into the guest's initramfs; see docs/containers.md.
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"fermata/cmd/internal/container/pid1"
	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/pid1/sshclient"
	"fermata/cmd/internal/container/pid1/sshd"
	"fermata/cmd/internal/container/plan"
)

func main() {
	name, args := filepath.Base(os.Args[0]), os.Args[1:]
	var err error
	status := 1
	switch _, noPlan := os.Stat(plan.File); {
	case noPlan != nil: // as the first process of an ordinary container, it would mount and format disks
		err = fmt.Errorf("it runs only in the guests that fermata makes of containers: %w", noPlan)
	case os.Getpid() == 1:
		pid1.Main()
	case name == "ssh":
		os.Exit(sshclient.Main(args))
	case name == "reboot":
		err = syscall.Kill(1, pid1.Reboot)
	case name == "poweroff":
		err = syscall.Kill(1, pid1.PowerOff)
	case len(args) == 1 && args[0] == sshd.FilesArgument:
		err = sshd.ServeFiles()
	case len(args) > 1 && args[0] == plan.ExecArgument:
		err = become(args[1:])
		status = process.StatusOf(err)
	default:
		err = errors.New("it is running already")
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
		os.Exit(status)
	}
}

// become returns only an error. Like execvp(3), it gives a file without #! to the shell.
func become(args []string) error {
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	path, err := process.Identity{Env: os.Environ(), Dir: dir}.Find(args[0])
	if err != nil {
		return err
	}
	if err = syscall.Exec(path, args, os.Environ()); errors.Is(err, syscall.ENOEXEC) {
		err = syscall.Exec("/bin/sh", append([]string{"sh", path}, args[1:]...), os.Environ())
	}
	return fmt.Errorf("run %s: %w", args[0], err)
}
