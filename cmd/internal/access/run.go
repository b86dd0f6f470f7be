package access

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"golang.org/x/crypto/ssh"

	"fermata/cmd/internal/container/plan"
	"fermata/protocol/text"
)

// Quote returns the command with which a shell passes exactly these words.
func Quote(words ...string) string {
	command := text.Command(words...)
	if len(words) > 0 && strings.Contains(words[0], "=") && strings.HasPrefix(command, words[0]) {
		return "env " + command // NAME=VALUE PROGRAM, as in a shell
	}
	return command
}

// Size is the size of a terminal, in characters.
type Size struct{ Columns, Rows int }

// Terminal describes the terminal that a command gets in the guest.
type Terminal struct {
	Kind    string // as in TERM
	Size    Size
	Resized <-chan Size // may be nil
}

// Command is something to run in a guest. A nil stream is empty, or discards.
type Command struct {
	Line           string // for the user's shell; empty: the shell itself
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Terminal       *Terminal // nil: none
}

// Run is Execute without a terminal.
func (s *Session) Run(ctx context.Context, command string, stdin io.Reader, stdout, stderr io.Writer) (int, error) {
	return s.Execute(ctx, Command{Line: command, Stdin: stdin, Stdout: stdout, Stderr: stderr})
}

// Execute returns the exit status of a command, which is 128 plus the number of the signal that has ended it, if any.
// An error means that the status is unknown. When ctx ends, the command's process group gets SIGTERM.
func (s *Session) Execute(ctx context.Context, c Command) (status int, err error) {
	leave := s.enter()
	defer leave()
	channel, err := s.client.NewSession()
	if err != nil {
		return 0, s.explain(ctx, err)
	}
	defer func() { _ = channel.Close() }()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stdout, stderr := &output{to: c.Stdout, end: cancel}, &output{to: c.Stderr, end: cancel}
	defer stdout.detach()
	defer stderr.detach()
	channel.Stdin, channel.Stdout, channel.Stderr = c.Stdin, stdout, stderr
	if err := start(channel, c); err != nil {
		return 0, s.explain(ctx, err)
	}
	var resized <-chan Size
	if c.Terminal != nil {
		resized = c.Terminal.Resized
	}
	var result error
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		result = channel.Wait()
	}()
	for {
		select {
		case size := <-resized:
			_ = channel.WindowChange(size.Rows, size.Columns) // Wait reports a broken connection
		case <-ctx.Done():
			leave()
			s.terminate(channel, ended)
			return 0, cause(ctx)
		case <-ended:
			err := result
			exit, exited := errors.AsType[*ssh.ExitError](err)
			switch {
			case ctx.Err() != nil:
				return 0, cause(ctx)
			case exited:
				return exit.ExitStatus(), nil
			case err != nil && !errors.Is(err, io.EOF): // EOF: the command has not read all its input
				return 0, s.explain(ctx, err)
			}
			return 0, nil
		}
	}
}

// killAll sends SIGTERM to the process groups of the other children of the sshd that runs it. The init of a
// container is that sshd, too, but it delivers signals, and its children are all programs of the guest.
const killAll = `[ ! -e ` + plan.Init + ` ] || exit; ` +
	`for f in $(grep -l "^PPid:[[:space:]]*$PPID\$" /proc/[0-9]*/status); do ` +
	`p=${f#/proc/}; p=${p%/status}; [ $p = $$ ] || kill -TERM -$p; done`

// terminate sends SIGTERM to the command of a channel, and gives it a moment to end.
func (s *Session) terminate(channel *ssh.Session, ended <-chan struct{}) {
	go func() { // it ends with the session, at the latest
		_ = channel.Signal(ssh.SIGTERM)
		// Some versions of OpenSSH, among them 9.2, send no signals for root (session_signal_req in session.c).
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.busy > 0 || s.client.User() != "root" {
			return
		}
		if killer, err := s.client.NewSession(); err == nil {
			_ = killer.Run("exec " + Quote("sh", "-c", killAll))
		}
	}()
	select {
	case <-ended:
	case <-time.After(graceTime):
	}
}

// enter counts a command or copy as one that has to go on, until leave is first called.
func (s *Session) enter() (leave func()) {
	add := func(n int) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.busy += n
	}
	add(1)
	return sync.OnceFunc(func() { add(-1) })
}

func start(channel *ssh.Session, c Command) error {
	if t := c.Terminal; t != nil {
		if err := channel.RequestPty(t.Kind, t.Size.Rows, t.Size.Columns, nil); err != nil {
			return fmt.Errorf("get a terminal: %w", err)
		}
	}
	if c.Line == "" {
		return channel.Shell()
	}
	return channel.Start(c.Line)
}

// outputError says that the output of a command cannot be written.
type outputError struct{ error }

// Unwrap lets a full disk determine the class.
func (e outputError) Unwrap() error { return e.error }

func cause(ctx context.Context) error {
	if err, is := errors.AsType[outputError](context.Cause(ctx)); is {
		return fmt.Errorf("write output: %w", err)
	}
	return ctx.Err()
}

// output is one stream of a command. If it fails, it ends the command, which would wait for it for ever.
type output struct {
	end func(error)

	mu sync.Mutex
	to io.Writer // nil discards; guarded by mu
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.to != nil {
		if _, err := o.to.Write(p); err != nil {
			o.to = nil
			o.end(outputError{err})
		}
	}
	return len(p), nil
}

// detach returns when the caller's writer is no longer used.
func (o *output) detach() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.to = nil
}
