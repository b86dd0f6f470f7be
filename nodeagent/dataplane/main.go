package dataplane

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/internal/helperproc"
)

// Main is the main function of the data plane process. It serves the listener that it inherited,
// at socket, until it is no longer needed. It ignores the signals that end an agent and may
// execute a successor, so the process must do nothing else.
func Main(ctx context.Context, socket string) error {
	log := helperproc.Begin("data-plane")
	listener := os.NewFile(listenerFD, socket)
	defer listener.Close() // not earlier: a successor inherits it
	st, err := inheritedState()
	if err != nil {
		return fmt.Errorf("data plane: read the state of its predecessor: %w", err)
	}
	for {
		s, err := serverAt(listener, socket, log)
		if err == nil && st != nil {
			err = s.resume(st)
		}
		if err != nil {
			return fmt.Errorf("data plane: %w", err)
		}
		if err := s.Serve(ctx); err != nil || s.frozen == nil {
			return err
		}
		st = s.frozen
		err = execute(append(s.successor, socket), st)
		log.Error("cannot hand over: this build continues", "error", err)
	}
}

// serverAt returns a server for a copy of the inherited listener.
func serverAt(listener *os.File, socket string, log hclog.Logger) (*Server, error) {
	l, err := net.FileListener(listener)
	if err != nil {
		return nil, fmt.Errorf("use descriptor %d as listener: %w; only an agent can start this process", listenerFD, err)
	}
	u, ok := l.(*net.UnixListener)
	shortCut := strings.HasPrefix(l.Addr().String(), "/proc/self/fd/") // see qmp.Listen
	if !ok || u.Addr().String() != socket && !shortCut {
		return nil, fmt.Errorf("the inherited listener is at %s, want %s", l.Addr(), socket)
	}
	return newServer(u, socket, log)
}
