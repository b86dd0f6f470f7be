package yama

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

var (
	errOnlyRoot = errors.New("kernel.yama.ptrace_scope is 2, so only root may read QEMU's memory; " +
		"ask the administrator to set it to 1")
	errNoDescendant = errors.New("kernel.yama.ptrace_scope is 1, so only the agent that has started a guest may " +
		"read its memory; roll the cluster back, or set the scope to 0")
)

// Obstacle returns why Yama keeps this process even from tracing its children, or nil.
func Obstacle() error { return obstacle(scopeFile) }

func obstacle(file string) error {
	if scopeIn(file) == "2" && !privileged() {
		return errOnlyRoot
	}
	return check(file)
}

// Try returns why this process may not read the memory of another, whether Yama or something else forbids it. It is
// nil after any error but a refusal.
func Try(pid int) error {
	if err := Obstacle(); err != nil { // the kernel would log each attempt
		return err
	}
	mem, err := os.Open(fmt.Sprintf("/proc/%d/mem", pid))
	if errors.Is(err, fs.ErrPermission) {
		return Explain(err)
	} else if err == nil {
		_ = mem.Close() // nothing was written
	}
	return nil
}

// NeedsAdmission reports whether the children of this process can trace it, or each other, only after the tracee has
// called prctl(2) with PR_SET_PTRACER.
func NeedsAdmission() bool { return onlyDescendants(scopeFile) }

// Admit lets a child trace this process, instead of the one that was admitted before.
func Admit(child int) error {
	if !NeedsAdmission() {
		return nil
	}
	return os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_PTRACER, uintptr(child), 0, 0, 0))
}

func onlyDescendants(file string) bool { return scopeIn(file) == "1" && !privileged() }

func privileged() bool {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	return unix.Capget(&header, &data[0]) == nil && data[0].Effective&(1<<unix.CAP_SYS_PTRACE) != 0
}
