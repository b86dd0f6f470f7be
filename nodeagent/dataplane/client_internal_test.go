package dataplane

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"fermata/nodeagent/fabric"
)

// Callers skip their clean-up after ErrClosed, so only a process that has ended may cause it.
func TestTake_TellsDeadFromHidden(t *testing.T) {
	a := &clientSession{socket: filepath.Join(t.TempDir(), "s")}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: a.socket})
	if err != nil {
		t.Fatal(err)
	}
	hidden := a.socket + "2"
	if err := os.Rename(a.socket, hidden); err != nil {
		t.Fatal(err)
	}
	if _, err := a.take(t.Context()); err == nil || errors.Is(err, fabric.ErrClosed) {
		t.Errorf("a socket that is out of sight gives %v", err)
	}
	if err := errors.Join(l.Close(), os.Rename(hidden, a.socket)); err != nil {
		t.Fatal(err)
	}
	if _, err := a.take(t.Context()); !errors.Is(err, fabric.ErrClosed) {
		t.Errorf("a socket without a listener gives %v", err)
	}
}
