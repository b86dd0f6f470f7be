package served

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"path/filepath"
	"sync"
	"time"

	"fermata/protocol/wait"
	"fermata/vmm/nbd"
	"fermata/vmm/qmp"
)

// Many commands make QEMU's main loop wait for all requests to a disk, and the guest stands still
// meanwhile. QEMU cannot list these requests, but the server knows its own. So it has a second socket.
// It writes one byte to each connection, once it has answered all requests that were in progress.

// ProbeName is the name of that socket in the server's directory.
const ProbeName = "probe.sock"

// probeRetry is the pause before the next attempt to reach a server that has died.
const probeRetry = 20 * time.Millisecond

// AnswerProbes answers the calls of Await for a server, until ctx ends. It closes l.
func AnswerProbes(ctx context.Context, l net.Listener, server *nbd.Server) {
	var probes sync.WaitGroup
	defer probes.Wait()
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	_ = wait.Until(ctx, probeRetry, func() (bool, error) { // an error such as EMFILE passes
		for {
			conn, err := l.Accept()
			if err != nil {
				return errors.Is(err, net.ErrClosed), nil
			}
			probes.Go(func() { answerProbe(ctx, conn, server) })
		}
	})
}

func answerProbe(ctx context.Context, conn net.Conn, server *nbd.Server) {
	ctx, cancel := context.WithCancel(ctx)
	var caller sync.WaitGroup
	defer caller.Wait()
	defer conn.Close()
	caller.Go(func() {
		defer cancel()
		_, _ = conn.Read(make([]byte, 1)) // returns when the caller gives up
	})
	if server.Settle(ctx) == nil {
		_, _ = conn.Write([]byte{0}) // the caller may have left
	}
}

// Await returns once the server in dir has answered all requests that it has now, or when ctx ends.
// If the server has died, Await waits for its successor. It returns nil at once if dir has no socket,
// because the directory is removed when QEMU no longer needs the server.
func Await(ctx context.Context, dir string) error {
	return wait.Until(ctx, probeRetry, func() (bool, error) {
		conn, err := qmp.Connect(ctx, filepath.Join(dir, ProbeName))
		if err != nil {
			return errors.Is(err, fs.ErrNotExist), nil
		}
		defer conn.Close()
		err = wait.ForIO(ctx, conn.SetDeadline, func() error {
			_, err := conn.Read(make([]byte, 1))
			return err
		})
		return err == nil, nil
	})
}
