package labrun

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"fermata/experiments/result"
)

// Process is a process that uses a directory.
type Process struct {
	PID     int
	Command string   // its command line
	Files   []string // paths of its open files
}

// Name returns the name of the process's program.
func (p Process) Name() string {
	program, _, _ := strings.Cut(p.Command, " ")
	return filepath.Base(program)
}

func (p Process) String() string { return fmt.Sprintf("process %d (%s)", p.PID, p.Command) }

// Using lists the processes that use dir, without this one. Their command line contains a path
// below dir, or they have a file below it open. The second condition finds QEMU processes that
// got their files as descriptors.
func Using(dir string) ([]Process, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("look for processes: %w", err)
	}
	below := strings.TrimSuffix(dir, "/") + "/"
	var out []Process
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		command, err := os.ReadFile(filepath.Join("/proc", e.Name(), "cmdline"))
		if err != nil || len(command) == 0 {
			continue // the process has ended, or it is a kernel thread
		}
		p := Process{PID: pid, Command: string(bytes.ReplaceAll(bytes.TrimRight(command, "\x00"), []byte{0}, []byte{' '})), Files: openFiles(e.Name())}
		isBelow := func(file string) bool { return strings.HasPrefix(file, below) }
		if strings.Contains(p.Command, below) || slices.ContainsFunc(p.Files, isBelow) {
			out = append(out, p)
		}
	}
	return out, nil
}

// Machines returns the process IDs of the QEMUs that use files below dir, sorted.
func Machines(dir string) (pids []int, err error) {
	processes, err := Using(dir)
	for _, p := range processes {
		if p.Name() == result.QEMU {
			pids = append(pids, p.PID)
		}
	}
	return slices.Sorted(slices.Values(pids)), err
}

// Kill kills processes. Those that have ended are no error.
func Kill(pids ...int) (err error) {
	for _, pid := range pids {
		if killErr := syscall.Kill(pid, syscall.SIGKILL); killErr != syscall.ESRCH {
			err = errors.Join(err, killErr)
		}
	}
	return err
}

// openFiles returns the paths of a process's open files, or none if the process has ended.
func openFiles(pid string) (paths []string) {
	dir := filepath.Join("/proc", pid, "fd")
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if target, err := os.Readlink(filepath.Join(dir, e.Name())); err == nil {
			paths = append(paths, target)
		}
	}
	return paths
}
