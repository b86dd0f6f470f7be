// Package app connects a command to its process: it handles signals, prints the
// error of the command as one line, and chooses the exit status.
//
// A command gets its streams and environment in an Env and returns an error. It
// never prints an error or exits by itself; Main does both, once.
package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/term"

	"fermata/protocol/text"
)

// Name is the program's name in messages.
const Name = "fermata"

// ErrInterrupted is the cause of a context that was cancelled by a signal.
var ErrInterrupted = errors.New("interrupted")

// ErrSIGINT is the ErrInterrupted of SIGINT. The others are SIGHUP, and SIGTERM, with which service
// managers stop a daemon.
var ErrSIGINT = fmt.Errorf("%w", ErrInterrupted)

// Env holds everything that a command may use of its process.
type Env struct {
	Args     []string // without the program's name
	Stdin    io.Reader
	Stdout   io.Writer // the result, nothing else
	Stderr   io.Writer // progress, warnings, the error; any goroutine may write
	Terminal bool      // Stderr is a terminal, so progress bars may be drawn on it
	Asks     bool      // Stdin is a terminal, too, so the operator can answer questions
	Getenv   func(string) string

	interrupts chan os.Signal // that Main handles; nil in tests
	ownProcess bool           // the process runs this program only, and not a test

	mu          sync.Mutex
	onInterrupt string    // what an interrupt does to the command; guarded by mu
	notices     io.Writer // where Notice prints, nil for Stderr; guarded by mu
	ownArgs     []string  // Args without a command for a guest, nil if they have none; guarded by mu
}

// Func runs a command and returns its error. ctx ends at the first interrupt, with
// ErrInterrupted or ErrSIGINT as the cause.
type Func func(ctx context.Context, env *Env) error

// Main runs run until it returns or the process is interrupted twice, prints
// its error as one line, and returns the exit status.
func Main(run Func, args []string, stdout, stderr io.Writer) int {
	env := &Env{
		Args: args, Stdin: os.Stdin, Stdout: stdout, Stderr: serial(stderr),
		Terminal: isTerminal(stderr), Asks: isTerminal(stderr) && term.IsTerminal(int(os.Stdin.Fd())), Getenv: os.Getenv, ownProcess: true,
	}
	// Room for two, so that a second interrupt is not lost while the first is reported.
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	if !signal.Ignored(syscall.SIGHUP) { // as it is under nohup
		signal.Notify(signals, syscall.SIGHUP)
	}
	defer signal.Stop(signals)
	env.interrupts = signals
	return supervise(run, env, signals)
}

// supervise does the work of Main, but does not touch the process, so that tests can
// call it.
func supervise(run Func, env *Env, signals <-chan os.Signal) int {
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	done := make(chan error, 1)
	go func() { done <- run(ctx, env) }()

	interrupted := false
	for {
		select {
		case err := <-done:
			if err == nil {
				return 0
			}
			if !errors.As(err, new(Status)) {
				writeError(env, err)
			}
			return ExitCode(err)
		case s := <-signals:
			if interrupted && s == syscall.SIGHUP { // both the shell and the kernel report a hang-up
				continue
			}
			if interrupted {
				env.Notice("interrupted twice: leaving at once")
				return ExitInterrupted
			}
			interrupted = true
			env.Notice("%s; interrupt again to leave at once", env.interruptNote())
			if s == os.Interrupt {
				cancel(ErrSIGINT)
			} else {
				cancel(ErrInterrupted)
			}
		}
	}
}

// TakeSignals sends SIGINT, SIGTERM and more to the returned channel for the rest of the process. They no longer
// interrupt the command, however often they arrive.
func (e *Env) TakeSignals(more ...os.Signal) <-chan os.Signal {
	taken := make(chan os.Signal, 2+len(more))
	signal.Notify(taken, append(more, os.Interrupt, syscall.SIGTERM)...)
	signal.Stop(e.interrupts)
	return taken
}

// OnInterrupt sets the text that the first interrupt prints: what it does to the
// running command, such as "the checkpoint is aborted; the guests keep running".
func (e *Env) OnInterrupt(note string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.onInterrupt = note
}

func (e *Env) interruptNote() string {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.onInterrupt == "" {
		return "interrupted"
	}
	return "interrupted: " + e.onInterrupt
}

// Notice prints one line for the operator that is not part of the result. Any
// goroutine may call it.
func (e *Env) Notice(format string, args ...any) {
	line := fmt.Sprintf(Name+": "+format+"\n", args...)
	e.mu.Lock()
	w := e.notices
	e.mu.Unlock()
	if w == nil {
		w = e.Stderr
	}
	io.WriteString(w, line) // the command succeeds even if nobody can read its notices
}

// RedirectNotices sends notices to w until restore is called. A progress display
// uses this to print them above its bars.
func (e *Env) RedirectNotices(w io.Writer) (restore func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	before := e.notices
	e.notices = w
	return func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.notices = before
	}
}

// serial returns a writer that several goroutines may use, because the command and
// the signal handler both write. It returns a file unchanged: files are safe already,
// and callers must still be able to recognise a terminal.
func serial(w io.Writer) io.Writer {
	if _, isFile := w.(*os.File); isFile {
		return w
	}
	return &serialWriter{w: w}
}

type serialWriter struct {
	mu sync.Mutex
	w  io.Writer // guarded by mu
}

func (s *serialWriter) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.w.Write(p)
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// oneLine returns the text of err on one line, even if err joins several errors.
func oneLine(err error) string {
	var parts []string
	for line := range strings.Lines(err.Error()) {
		if line = strings.TrimSpace(line); line != "" {
			parts = append(parts, text.Shown(line))
		}
	}
	return strings.Join(parts, "; ")
}
