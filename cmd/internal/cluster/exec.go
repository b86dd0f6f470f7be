package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/view"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const (
	// maxInput limits the standard input for several guests, which is kept in memory.
	maxInput = 64 << 20
	// maxCaptured limits each stream of each guest in a document.
	maxCaptured = 1 << 20
	// maxLine is the length at which a labelled line is broken.
	maxLine = 64 << 10
)

// execution is one run of "exec".
type execution struct {
	*operator
	access.Selection
	line    string
	stdin   bool
	timeout time.Duration

	output sync.Mutex // keeps the lines of different guests apart
}

func newExecCommand(o *operator) *cobra.Command {
	e := &execution{operator: o}
	var words execLine
	c := &cobra.Command{
		Use:   "exec CLUSTER[/GUESTS] -- COMMAND...",
		Short: "Run a command in one, some or all guests",
		Long: `Run a command in guests, in all of them at once.

GUESTS is a list such as g1,g[4-7]; without it, all are meant. Each line of
output begins with its guest, unless you name exactly one. USER@CLUSTER runs the
command as another user. The words of COMMAND arrive as they are, but a single
word is read by the guest's shell.

Without --, flags inside COMMAND belong to it, and so does -h. Flags of fermata
at its very end are taken for fermata, unless they were given before.

The exit status is the highest of all guests. If a guest cannot be reached, the
command still runs in the others, and the status is that of the error.`,
		Example: `  fermata exec sim -- hostname
  fermata exec sim/g[1-2] -- 'df -h | grep vda'
  fermata exec sim --stdin -- sh < setup.sh`,
		Args: func(c *cobra.Command, args []string) (err error) {
			words, err = readExecLine(c, args)
			return err
		},
		ValidArgsFunction: o.completeSelection,
		RunE: func(c *cobra.Command, args []string) (err error) {
			words.announce(o.Env)
			if e.Selection, err = access.ParseSelection(args[0]); err != nil {
				return err
			}
			if e.line = words.shell(); e.line == "" || e.timeout < 0 {
				return app.Usagef("the command must not be empty, nor --timeout negative")
			}
			return e.run(c.Context())
		},
	}
	stopAtArguments(c, o.Env)
	c.Flags().BoolVarP(&e.stdin, "stdin", "i", false, "give standard input to each guest")
	c.Flags().DurationVar(&e.timeout, "timeout", 0, "end the command after this time")
	return o.Reads(c)
}

func (e *execution) run(ctx context.Context) error {
	e.Env.OnInterrupt("the command is ended; the guests keep running")
	var highest int
	err := e.Call(ctx, "exec in "+e.Cluster, func(conn *remote.Conn) error {
		guests, err := e.Guests(ctx, conn)
		if err != nil {
			return err
		}
		input, err := e.input(len(guests))
		if err != nil {
			return err
		}
		doc := view.Executions{Cluster: e.Cluster, Guests: make([]view.Execution, len(guests))}
		errs := make([]error, len(guests))
		var all sync.WaitGroup
		for i, g := range guests {
			all.Go(func() { doc.Guests[i], errs[i] = e.in(ctx, conn, g, input()) })
		}
		all.Wait()
		for _, done := range doc.Guests {
			if done.ExitStatus == nil || *done.ExitStatus == 0 {
				continue
			}
			if highest = max(highest, *done.ExitStatus); e.labels() {
				e.Env.Notice("%s: exit status %d", done.Guest, *done.ExitStatus)
			}
		}
		return errors.Join(e.Print(doc), ofGuests(guests, errs))
	})
	if err == nil && highest != 0 {
		return app.Status(highest)
	}
	return err
}

func (e *execution) labels() bool { return len(e.Names) != 1 && e.Format == render.Table }

// input returns a function that returns the standard input for one guest.
func (e *execution) input(guests int) (func() io.Reader, error) {
	switch {
	case !e.stdin:
		return func() io.Reader { return nil }, nil
	case guests == 1:
		return func() io.Reader { return e.Env.Stdin }, nil
	}
	data, err := io.ReadAll(io.LimitReader(e.Env.Stdin, maxInput+1))
	if len(data) > maxInput {
		err = fault.WithHint(app.Usagef("standard input for several guests has at most %d MiB", maxInput>>20),
			"use fermata cp")
	}
	return func() io.Reader { return bytes.NewReader(data) }, err
}

// in runs the command in one guest.
func (e *execution) in(ctx context.Context, conn *remote.Conn, g access.Guest, stdin io.Reader) (
	done view.Execution, err error,
) {
	var out, errOut captured
	var stdout, stderr io.Writer = &out, &errOut
	if e.Format == render.Table {
		stdout, stderr = e.Env.Stdout, e.Env.Stderr
		if e.labels() {
			o, l := &labelled{to: stdout, label: g.Name, mu: &e.output}, &labelled{to: stderr, label: g.Name, mu: &e.output}
			defer func() { err = errors.Join(err, o.flush(), l.flush()) }()
			stdout, stderr = o, l
		}
		if isTerminal(e.Env.Stdout) {
			stdout = &render.Filtered{To: stdout}
		}
		if isTerminal(e.Env.Stderr) {
			stderr = &render.Filtered{To: stderr}
		}
	}
	status, err := e.login(ctx, conn, g, access.Command{Line: e.line, Stdin: stdin, Stdout: stdout, Stderr: stderr})
	done = view.Execution{
		Guest: g.Name, ExitStatus: &status, Stdout: string(out.data), Stderr: string(errOut.data),
		Truncated: out.more || errOut.more,
	}
	if err != nil {
		done.ExitStatus, done.Error = nil, err.Error()
	}
	return done, err
}

func (e *execution) login(ctx context.Context, conn *remote.Conn, g access.Guest, c access.Command) (int, error) {
	if e.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, e.timeout)
		defer cancel()
	}
	var status int
	s, err := access.Login(ctx, conn, g, e.User)
	if err == nil {
		status, err = s.Execute(ctx, c)
		_ = s.Close() // it never fails
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = fault.WithHint(fault.New(fault.Deadline, "not done after %s", e.timeout), "raise --timeout")
	}
	return status, err
}

// ofGuests joins the errors of guests. Guests with the same error share it.
func ofGuests(guests []access.Guest, errs []error) error {
	const most = 3
	var distinct []error
	names := map[string][]string{} // by the text of their error
	for i, err := range errs {
		if err == nil {
			continue
		}
		if names[err.Error()] == nil {
			distinct = append(distinct, err)
		}
		names[err.Error()] = append(names[err.Error()], guests[i].Name)
	}
	var shown []error
	var others []string
	for i, err := range distinct {
		if i < most {
			shown = append(shown, fmt.Errorf("%s: %w", text.Clip(strings.Join(names[err.Error()], ", "), 200), err))
		} else {
			others = append(others, names[err.Error()]...)
		}
	}
	if others != nil {
		shown = append(shown, fmt.Errorf("%s: further errors", text.Clip(strings.Join(others, ", "), 200)))
	}
	return errors.Join(shown...)
}

// captured keeps the first maxCaptured bytes.
type captured struct {
	data []byte
	more bool
}

func (c *captured) Write(p []byte) (int, error) {
	n := min(len(p), maxCaptured-len(c.data))
	c.data, c.more = append(c.data, p[:n]...), c.more || n < len(p)
	return len(p), nil
}

// labelled writes whole lines, each after a label.
type labelled struct {
	to      io.Writer
	label   string
	mu      *sync.Mutex // held while writing to to
	partial []byte
}

func (l *labelled) Write(p []byte) (int, error) {
	var out []byte
	for line := range bytes.Lines(p) {
		l.partial = append(l.partial, line...)
		if whole, ended := bytes.CutSuffix(l.partial, []byte("\n")); ended || len(whole) >= maxLine {
			out, l.partial = fmt.Appendf(out, "%s: %s\n", l.label, whole), l.partial[:0]
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	_, err := l.to.Write(out)
	return len(p), err
}

// flush ends an unfinished line.
func (l *labelled) flush() (err error) {
	if len(l.partial) > 0 {
		_, err = l.Write([]byte("\n"))
	}
	return err
}
