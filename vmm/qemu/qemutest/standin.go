// Package qemutest provides stand-ins for builds of QEMU that tests cannot install.
//
// A stand-in is a private copy of the QEMU in PATH, in which some names are spelt differently. It
// refuses the drivers, commands and options with those names, and still uses them internally. In all other
// respects it is the real QEMU, so tests can launch it, adopt it and track its memory.
package qemutest

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

const binary = "qemu-system-x86_64"

// Build describes how a stand-in differs from the installed QEMU.
type Build struct {
	Lacks     []string // names of block drivers, commands or options, which begin with a small letter
	Arguments []string // passed to QEMU before all others
	// Machine, unless empty, is the only versioned PC machine type. It is pc-q35-7.2 under another name
	// of the same length, such as pc-q35-el9.
	Machine string
}

// RHEL refuses the block drivers that are not on the list of Red Hat's build (block_drivers_rw_list in
// qemu-kvm.spec), as far as Fermata would use them.
func RHEL() Build { return Build{Lacks: []string{"copy-before-write", "snapshot-access", "quorum"}} }

// Strict lacks what QEMU 11 removes or makes optional, and refuses all commands that the installed
// version deprecates.
func Strict() Build {
	return Build{
		Lacks:     []string{"debug-threads", "human-monitor-command"},
		Arguments: []string{"-compat", "deprecated-input=reject,deprecated-output=hide"},
	}
}

// Install puts the stand-in first in PATH until the test ends, and returns its path. Every user may run it.
// The caller declares the tier mustrun.QEMU first.
func (b Build) Install(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "qemu-stand-in-") // only the owner may enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	if err := errors.Join(os.Chmod(dir, 0o755), b.write(dir)); err != nil {
		t.Fatalf("make a stand-in for QEMU: %v", err)
	}
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	return filepath.Join(dir, binary)
}

// write creates the copy in dir/bin, and a script in dir that starts it.
func (b Build) write(dir string) error {
	original, err := installed()
	if err != nil {
		return err
	}
	program, err := os.ReadFile(original.path)
	if err != nil {
		return err
	}
	for _, name := range b.Lacks {
		// Only the first letter changes, because the linker lets other strings share the end of this one.
		was, is := []byte(name+"\x00"), []byte(strings.ToUpper(name[:1])+name[1:]+"\x00")
		program = bytes.ReplaceAll(program, was, is)
	}
	if b.Machine != "" {
		program = onlyMachine(program, b.Machine)
	}
	copied := filepath.Join(dir, "bin", binary)
	script := "#!/bin/sh\nexec env"
	for _, word := range append(append(append(original.environment, copied), original.arguments...), b.Arguments...) {
		script += " '" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	errs := []error{os.Mkdir(filepath.Dir(copied), 0o755)}
	for _, name := range []string{"lib", "lib64", "share"} { // QEMU looks for modules and firmware beside bin
		errs = append(errs, os.Symlink(filepath.Join(original.path, "../..", name), filepath.Join(dir, name)))
	}
	// A child that inherits the open files would keep us from executing them (ETXTBSY).
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return errors.Join(append(errs,
		os.WriteFile(copied, program, 0o755),
		os.WriteFile(filepath.Join(dir, binary), []byte(script+" \"$@\"\n"), 0o755))...)
}

// onlyMachine renames the types of all versioned PC machines in a program; see Build.Machine.
func onlyMachine(program []byte, name string) []byte {
	types := regexp.MustCompile(`pc-(q35|i440fx)-[0-9.]+-machine\x00`)
	return types.ReplaceAllFunc(program, func(was []byte) []byte {
		if is := name + "-machine\x00"; string(was) == "pc-q35-7.2-machine\x00" && len(is) == len(was) {
			return []byte(is)
		}
		return append([]byte("no"), was[2:]...)
	})
}

// command is a way to start QEMU.
type command struct {
	path                   string
	arguments, environment []string
}

// installed returns what the QEMU in PATH executes. That may be a script, so installed looks at its process.
func installed() (c command, err error) {
	ours := []string{"-machine", "none", "-nodefaults", "-display", "none", "-qmp", "stdio"}
	cmd := exec.Command(binary, ours...)
	if _, err := cmd.StdinPipe(); err != nil {
		return c, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return c, err
	}
	if err := cmd.Start(); err != nil {
		return c, err
	}
	defer func() {
		_ = cmd.Process.Kill() // it may have ended
		_ = cmd.Wait()         // reports the signal
	}()
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		return c, fmt.Errorf("read QEMU's greeting: %w", err)
	}
	proc := fmt.Sprintf("/proc/%d/", cmd.Process.Pid)
	path, pathErr := os.Readlink(proc + "exe")
	arguments, argumentsErr := words(proc + "cmdline")
	environment, environmentErr := words(proc + "environ")
	if err := errors.Join(pathErr, argumentsErr, environmentErr); err != nil {
		return c, err
	}
	c = command{path: path, arguments: arguments[1 : len(arguments)-len(ours)]}
	for _, v := range environment {
		if strings.HasPrefix(v, "LD_LIBRARY_PATH=") || strings.HasPrefix(v, "QEMU_MODULE_DIR=") {
			c.environment = append(c.environment, v)
		}
	}
	return c, nil
}

// words returns the strings in a file of /proc, each of which ends with a zero byte.
func words(path string) ([]string, error) {
	b, err := os.ReadFile(path)
	return strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00"), err
}
