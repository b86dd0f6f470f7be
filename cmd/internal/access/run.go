package access

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"golang.org/x/crypto/ssh"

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
	channel, err := s.client.NewSession()
	if err != nil {
		return 0, s.explain(ctx, err)
	}
	defer func() { _ = channel.Close() }()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	channel.Stdin, channel.Stdout, channel.Stderr = c.Stdin, orEnd(c.Stdout, cancel), orEnd(c.Stderr, cancel)
	if err := start(channel, c); err != nil {
		return 0, s.explain(ctx, err)
	}
	var resized <-chan Size
	if c.Terminal != nil {
		resized = c.Terminal.Resized
	}
	ended := make(chan error, 1)
	go func() { ended <- channel.Wait() }()
	for {
		select {
		case size := <-resized:
			_ = channel.WindowChange(size.Rows, size.Columns) // Wait reports a broken connection
		case <-ctx.Done():
			_ = channel.Signal(ssh.SIGTERM)
			_ = channel.Close()
			<-ended // the caller's writers must not be used after the return
			return 0, cause(ctx)
		case err := <-ended:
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

// ending is a writer that ends the command when it fails, because the command would wait for it for ever.
type ending struct {
	to  io.Writer
	end func(error)
}

func orEnd(w io.Writer, end func(error)) io.Writer {
	if w == nil {
		return nil
	}
	return ending{w, end}
}

func (e ending) Write(p []byte) (int, error) {
	n, err := e.to.Write(p)
	if err != nil {
		e.end(outputError{err})
	}
	return n, err
}
