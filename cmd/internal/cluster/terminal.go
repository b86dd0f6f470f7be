package cluster

import (
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/term"

	"fermata/cmd/internal/access"
)

// terminal is the user's terminal. The methods of a nil terminal do nothing.
type terminal struct{ fd int }

// terminalOf returns the terminal that r reads, or nil.
func terminalOf(r io.Reader) *terminal {
	if f, isFile := r.(*os.File); isFile && term.IsTerminal(int(f.Fd())) {
		return &terminal{int(f.Fd())}
	}
	return nil
}

// raw passes every key on as it is typed, including Ctrl-C.
func (t *terminal) raw() (restore func(), err error) {
	if t == nil {
		return func() {}, nil
	}
	before, err := term.MakeRaw(t.fd)
	if err != nil {
		return nil, fmt.Errorf("set up the terminal: %w", err)
	}
	return func() { _ = term.Restore(t.fd, before) }, nil // fails if the terminal is gone
}

func (t *terminal) size() access.Size {
	if t != nil {
		if columns, rows, err := term.GetSize(t.fd); err == nil && columns > 0 {
			return access.Size{Columns: columns, Rows: rows}
		}
	}
	return access.Size{Columns: 80, Rows: 24}
}

// watch reports each new size until stop is called.
func (t *terminal) watch() (resized <-chan access.Size, stop func()) {
	signals, sizes, done := make(chan os.Signal, 1), make(chan access.Size), make(chan struct{})
	signal.Notify(signals, syscall.SIGWINCH)
	go func() {
		for range signals {
			select {
			case sizes <- t.size():
			case <-done:
			}
		}
	}()
	return sizes, func() {
		signal.Stop(signals)
		close(signals)
		close(done)
	}
}
