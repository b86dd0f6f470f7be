// Package yama finds out whether the security module Yama forbids tracing (Documentation/admin-guide/LSM/Yama.rst).
// That also forbids /proc/PID/mem, process_vm_readv(2) and pidfd_getfd(2), but not the other files of /proc/PID.
//
//	scope  a process without CAP_SYS_PTRACE may trace   one with it may trace
//	0      all of its user                              all
//	1      its descendants, and those that admit it     all
//	2      none                                         all
//	3      none                                         none
package yama

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
)

const scopeFile = "/proc/sys/kernel/yama/ptrace_scope"

// ErrNoTracing is the error of Check.
var ErrNoTracing = errors.New("kernel.yama.ptrace_scope is 3, so nobody may read QEMU's memory or take its " +
	"descriptors; configure a lower value and reboot")

// Check returns ErrNoTracing if Yama forbids all tracing.
func Check() error { return check(scopeFile) }

func check(file string) error {
	if scopeIn(file) == "3" {
		return ErrNoTracing
	}
	return nil
}

// scopeIn returns "" on a kernel without Yama.
func scopeIn(file string) string {
	scope, _ := os.ReadFile(file)
	return strings.TrimSpace(string(scope))
}

// Explain adds the cause to the error of an access to another process, if Yama has refused it. err may be nil.
func Explain(err error) error { return explain(err, scopeFile) }

func explain(err error, file string) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	if cause := obstacle(file); cause != nil {
		return fmt.Errorf("%w: %w", err, cause)
	}
	if onlyDescendants(file) {
		return fmt.Errorf("%w: %w", err, errNoDescendant)
	}
	return err
}
