package filler

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"fermata/protocol/wait"
	"fermata/vmm/descriptor"
	"fermata/vmm/nbd"
	"fermata/vmm/process"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/served"
)

// export serves the file of one job.
type export struct {
	job   Job
	file  *file
	packs *packSet
	end   func() // returns when no request is in progress any more
}

// begin adds the export for a job. It shares the file and the packs with other exports if it can.
func (s *server) begin(ctx context.Context, dir string, job Job) error {
	s.library.allow(job.Bases)
	e := &export{job: job, packs: newPackSet(s.library, job.Packs, job.MorePacksIn)}
	for _, other := range s.exports {
		if other.job.Path == job.Path && other.file.IsAt(job.Path) {
			e.file = other.file
		}
		if slices.Equal(other.job.Packs, job.Packs) {
			e.packs = other.packs
		}
	}
	if e.file == nil {
		var err error
		if e.file, err = openFile(job, s.pacer); err != nil {
			return err
		}
	}
	// This fails if the guest was removed meanwhile. So the file is not that of a later incarnation.
	l, probes, err := listenIn(dir)
	if err != nil {
		e.file.leave(nil)
		return err
	}
	e.file.join(ctx, e.packs)

	offer := nbd.Export{Size: e.file.Size(), Reader: e.file}
	if job.Writable {
		offer.Writer = e.file
	}
	report := func(err error) { s.log.Warn("cannot serve a disk", "job", dir, "disk", job.Disk, "error", err) }
	server := &nbd.Server{Exports: []nbd.Export{offer}, Report: report}
	ctx, cancel := context.WithCancel(ctx)
	admit := func(conn *net.UnixConn) error { return checkPeer(ctx, conn, filepath.Dir(dir)) }
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(ctx, guarded{l, admit, report}) }) // the listener fails only when it is closed
	serving.Go(func() { served.AnswerProbes(ctx, probes, server) })
	e.end = func() {
		cancel()
		serving.Wait()
		e.file.leave(e.packs)
	}
	s.exports[dir] = e
	return nil
}

// listenIn creates the sockets of a job: one for QEMU, and one for the agent's probes.
func listenIn(dir string) (disk, probes *net.UnixListener, err error) {
	if probes, err = listen(filepath.Join(dir, served.ProbeName)); err != nil {
		return nil, nil, err
	}
	socket := filepath.Join(dir, served.SocketName)
	if disk, err = listen(socket); err != nil {
		return nil, nil, errors.Join(err, probes.Close())
	}
	if err := os.Chmod(socket, 0o666); err != nil {
		return nil, nil, errors.Join(err, disk.Close(), probes.Close())
	}
	return disk, probes, nil
}

// refusalPause follows each refused connection, so that nobody can flood the log.
const refusalPause = 100 * time.Millisecond

// guarded is a listener that accepts only the connections that admit allows.
type guarded struct {
	*net.UnixListener
	admit  func(*net.UnixConn) error
	report func(error)
}

// Accept implements net.Listener.
func (g guarded) Accept() (net.Conn, error) {
	for {
		conn, err := g.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return nil, err
		}
		if err == nil {
			if err = g.admit(conn); err == nil {
				return conn, nil
			}
			conn.Close()
		}
		g.report(err)
		time.Sleep(refusalPause)
	}
}

// checkPeer refuses everybody but the guest's QEMU. Permissions are not enough: all QEMUs have the
// same user, so each can reach the sockets of the others through /proc/PID/fd.
func checkPeer(ctx context.Context, conn *net.UnixConn, guestDir string) error {
	peer, err := descriptor.Peer(conn)
	if err != nil {
		return err
	}
	return wait.Until(ctx, processPoll, func() (bool, error) {
		id, err := process.Identify(int(peer.Pid))
		if err != nil {
			return false, err
		}
		state, err := qemu.ReadState(guestDir)
		if errors.Is(err, fs.ErrNotExist) { // QEMU connects while it is being launched
			return false, nil
		}
		if err == nil && id != state.Process() {
			err = fmt.Errorf("process %d of user %d has connected, but is not the guest's QEMU", peer.Pid, peer.Uid)
		}
		return true, err
	})
}
