package rig

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/result"
	"fermata/experiments/walk/internal/model"
	"fermata/vmm/qmp"
)

// The agents start QEMU through a script, which gives each guest one more monitor. That connects to the rig, which thus
// learns from QEMU itself which guests exist and when they run, whatever Fermata believes.
const (
	watchSocket = "watch.sock"
	watchScript = `#!/bin/sh
[ "$1" != -name ] || set -- "$@" -chardev socket,id=watch,path=%s -qmp chardev:watch
exec '%s' "$@"
`
)

// guestFile matches the files of a guest, and yields its node, its cluster and its name.
var guestFile = regexp.MustCompile("^" + root + "/([^/]+)/" + string(State) + `/guests/([^/.]+)\.([^/]+)/`)

// watcher follows all QEMUs of all nodes.
type watcher struct {
	mu  sync.Mutex
	all []*watched // guarded by mu, like their copies; the oldest first
}

type watched struct {
	model.Copy
	monitor *qmp.Client
}

// watch writes the script, and follows the QEMUs that it starts until the rig ends.
func (r *Rig) watch(ctx context.Context) error {
	binary, err := exec.LookPath(result.QEMU)
	if err != nil {
		return err
	}
	script := fmt.Appendf(nil, watchScript, r.Path(watchSocket), binary)
	if err := os.WriteFile(r.Path(result.QEMU), script, 0o700); err != nil {
		return err
	}
	listener, err := qmp.Listen(r.Path(watchSocket))
	if err != nil {
		return err
	}
	for name, mode := range map[string]os.FileMode{"": 0o711, result.QEMU: 0o755, watchSocket: 0o666} {
		if err := os.Chmod(r.Path(name), mode); err != nil { // QEMU runs as an ordinary user
			return err
		}
	}
	go func() {
		for conn, err := listener.AcceptUnix(); err == nil; conn, err = listener.AcceptUnix() {
			go r.watcher.follow(ctx, conn, time.Now())
		}
	}()
	return nil
}

func (w *watcher) follow(ctx context.Context, conn *net.UnixConn, born time.Time) {
	pid := peerOf(conn)
	monitor, err := qmp.New(ctx, conn)
	if err != nil {
		return // it has ended before it could run
	}
	defer monitor.Close()
	q := &watched{Copy: model.Copy{Life: model.Span{From: born}}, monitor: monitor}
	if !q.identify(pid) {
		return
	}
	w.change(func() { w.all = append(w.all, q) })
	w.ask(ctx, q) // it may have been quicker than the greeting
	for e := range monitor.Events() {
		if e.Name == "STOP" || e.Name == "RESUME" {
			w.change(func() { q.Note(e.Name == "RESUME", e.At) })
		}
		if e.Name == "RESUME" {
			w.askTwins(ctx, q)
		}
	}
	w.change(func() { q.Life.To = time.Now() })
}

// peerOf returns the process at the other end of a connection, or 0.
func peerOf(conn *net.UnixConn) (pid int32) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // fails only if conn is closed
			if peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
				pid = peer.Pid
			}
		})
	}
	return pid
}

// identify finds out which guest a QEMU holds. It returns false if that has ended.
func (q *watched) identify(pid int32) bool {
	open, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)) // the pattern is valid
	for _, link := range open {
		path, _ := os.Readlink(link) // it may have been closed
		if m := guestFile.FindStringSubmatch(path); m != nil {
			q.Node, q.Cluster, q.Guest = m[1], m[2], m[3]
			return true
		}
	}
	return false
}

func (w *watcher) change(do func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	do()
}

// ask notes if a QEMU says that it runs.
func (w *watcher) ask(ctx context.Context, q *watched) {
	asked := time.Now()
	if state, err := q.monitor.QueryStatus(ctx); err == nil && state.Running {
		w.change(func() { q.Confirm(asked) })
	}
}

// askTwins asks the other QEMUs of a guest. That they have not ended proves nothing, because the news may be late.
func (w *watcher) askTwins(ctx context.Context, q *watched) {
	w.change(func() {
		for _, twin := range w.all {
			if twin != q && twin.IsTwin(q.Copy) && twin.Life.To.IsZero() {
				go w.ask(ctx, twin)
			}
		}
	})
}

// Copies returns the QEMUs that have existed since a time, and forgets the others.
func (r *Rig) Copies(since time.Time) (copies []model.Copy) {
	w := &r.watcher
	w.change(func() {
		w.all = slices.DeleteFunc(w.all, func(q *watched) bool { return !q.Life.To.IsZero() && q.Life.To.Before(since) })
		for _, q := range w.all {
			c := q.Copy
			c.Runs = slices.Clone(c.Runs)
			copies = append(copies, c)
		}
	})
	return copies
}
