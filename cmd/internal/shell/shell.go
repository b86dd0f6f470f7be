// Package shell runs our own scripts in a guest, and reads their answers. The scripts need a POSIX shell and programs
// that both coreutils and BusyBox have.
package shell

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"fermata/cmd/internal/container/plan"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const (
	// maxSaid bounds what is kept of a script's standard error.
	maxSaid = 64 << 10
	// maxAnswer bounds the output that Ask returns.
	maxAnswer = 256 << 20
)

// Runner is a login to a guest. *access.Session documents the method.
type Runner interface {
	Run(ctx context.Context, command string, stdin io.Reader, stdout, stderr io.Writer) (status int, err error)
}

// Script is a script with its arguments and its input.
type Script struct {
	What  string // its purpose, for errors
	Body  string
	Args  []string
	Stdin string
	Begun func() // optional; it is called when the shell runs, and only then does the script get its input
}

// Failure is the error of a script that has ended with a status other than 0.
type Failure struct {
	What   string
	Status int
	Said   string // on standard error
}

// Error implements error.
func (f *Failure) Error() string {
	return fmt.Sprintf("%s: status %d: %s", f.What, f.Status, text.Shown(text.Clip(strings.TrimSpace(f.Said), 500)))
}

// FaultClass implements fault.Classified.
func (*Failure) FaultClass() string { return fault.Invalid.String() }

// Killed reports whether err is the Failure of a script that a signal has ended, as a shutdown of its guest does.
func Killed(err error) bool {
	failure, is := errors.AsType[*Failure](err)
	return is && failure.Status > 128
}

// Line returns the command line that runs a script.
func Line(body string, args ...string) string {
	return text.Command(append([]string{"sh", "-c", plan.OwnScript + body, "sh"}, args...)...)
}

// List returns names as input for xargs -0.
func List(names ...string) string {
	if len(names) == 0 {
		return ""
	}
	return strings.Join(names, "\x00") + "\x00"
}

// Ask runs the script, and returns its output. It does so with a *Failure, too.
func (s Script) Ask(ctx context.Context, in Runner) (string, error) {
	var answer strings.Builder
	err := s.Read(ctx, in, func(r *bufio.Reader) error {
		_, err := io.Copy(&answer, io.LimitReader(r, maxAnswer+1))
		if answer.Len() > maxAnswer {
			return fault.New(fault.Invalid, "%s: the answer is longer than %d MiB", s.What, maxAnswer>>20)
		}
		return err
	})
	return answer.String(), err
}

// Read runs the script, and lets read take its output while it arrives. If read fails, the script is ended. An error
// of the login or a *Failure precedes that of read, which it may have caused.
func (s Script) Read(ctx context.Context, in Runner, read func(*bufio.Reader) error) error {
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	from, to := io.Pipe()
	stdin, release := io.Reader(strings.NewReader(s.Stdin)), func() {}
	if s.Begun != nil {
		held, gate := io.Pipe()
		stdin, release = io.MultiReader(held, stdin), func() { _ = gate.Close() } // it never fails
		context.AfterFunc(running, release)
	}
	ended := make(chan error, 1)
	go func() {
		err := s.run(running, in, stdin, to)
		if running.Err() != nil {
			err = ctx.Err()
		}
		ended <- err
		_ = to.Close() // it never fails
	}()
	r := bufio.NewReaderSize(from, 64<<10)
	err := skipGreeting(r)
	if err == nil && s.Begun != nil {
		s.Begun()
	}
	if release(); err == nil {
		err = read(r)
	}
	if err != nil {
		cancel()
	}
	_, _ = io.Copy(io.Discard, from) // a pipe that is closed without an error has none
	if cause := <-ended; cause != nil {
		return cause
	}
	return err
}

func (s Script) run(ctx context.Context, in Runner, stdin io.Reader, stdout io.Writer) error {
	var said complaints
	// A shell's profile may print, too, so both streams begin with a NUL.
	line := Line(`printf '\0'; printf '\0' >&2`+"\n"+s.Body, s.Args...)
	status, err := in.Run(ctx, line, stdin, stdout, &said)
	if err != nil {
		return fmt.Errorf("%s: %w", s.What, err)
	}
	if status == 0 {
		return nil
	}
	_, own, begun := strings.Cut(string(said), "\x00")
	if !begun {
		own = string(said)
	}
	return &Failure{What: s.What, Status: status, Said: own}
}

func skipGreeting(r *bufio.Reader) error {
	for {
		switch _, err := r.ReadSlice(0); {
		case errors.Is(err, io.EOF):
			return fault.New(fault.Invalid, "the user's shell runs no commands")
		case !errors.Is(err, bufio.ErrBufferFull):
			return err
		}
	}
}

// complaints keeps the beginning of what is written to it.
type complaints []byte

func (c *complaints) Write(p []byte) (int, error) {
	*c = append(*c, p[:min(len(p), maxSaid-len(*c))]...)
	return len(p), nil
}
