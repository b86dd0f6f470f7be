// Package site runs the commands that a site has configured for its coordinators.
package site

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"fermata/protocol/text"
)

const (
	defaultTimeout = 30 * time.Second
	// maxOutput bounds what an error repeats of a command's output, in bytes.
	maxOutput = 512
)

// Command is a program with its arguments. No shell is involved.
type Command struct {
	Args    []string
	Timeout time.Duration // default 30s
}

// Validate reports why the command cannot be run.
func (c Command) Validate() error {
	switch {
	case len(c.Args) == 0:
		return errors.New("command: missing")
	case !filepath.IsAbs(c.Args[0]):
		return fmt.Errorf("command: %q is not an absolute path", c.Args[0])
	case c.Timeout < 0:
		return fmt.Errorf("timeout: negative (%s)", c.Timeout)
	}
	return nil
}

// Run runs the command with further arguments, and waits for it. When its time is up or ctx ends, Run
// kills it with all its children. The error contains the end of its output, but not its arguments,
// which may be secret.
func (c Command) Run(ctx context.Context, stdin []byte, args ...string) error {
	timeout := cmp.Or(c.Timeout, defaultTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("no result within %s", timeout))
	defer cancel()
	cmd := exec.CommandContext(ctx, c.Args[0], c.Args[1:]...)
	cmd.Args = append(cmd.Args, args...)
	var output tail
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(stdin), &output, &output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second // a child in the background may keep the output open
	err := cmd.Run()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) {
		return nil
	}
	err = fmt.Errorf("%s: %w", c.Args[0], cmp.Or(context.Cause(ctx), err))
	if said := strings.Join(strings.Fields(string(output)), " "); said != "" {
		return fmt.Errorf("%w: %s", err, text.Shown(said))
	}
	return err
}

// tail keeps the last maxOutput bytes that are written to it.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	*t = append(*t, p...)
	*t = (*t)[max(len(*t)-maxOutput, 0):]
	return len(p), nil
}
