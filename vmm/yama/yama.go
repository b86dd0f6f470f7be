// Package yama finds out whether the security module Yama forbids all tracing
// (Documentation/admin-guide/LSM/Yama.rst). That also forbids /proc/PID/mem and pidfd_getfd(2), even to root.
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
	if scope, err := os.ReadFile(file); err == nil && strings.TrimSpace(string(scope)) == "3" {
		return ErrNoTracing
	}
	return nil
}

// Explain adds the cause to the error of an access to another process, if Yama has refused it. err may be nil.
func Explain(err error) error { return explain(err, scopeFile) }

func explain(err error, file string) error {
	if errors.Is(err, fs.ErrPermission) && check(file) != nil {
		return fmt.Errorf("%w: %w", err, ErrNoTracing)
	}
	return err
}
