package qemu_test

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"fermata/imageio/extent"
	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/nbd"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/served"
	"fermata/vmm/qmp"
)

// servedFile is a file behind an NBD server.
type servedFile struct{ f *os.File }

func (s servedFile) ReadAt(_ context.Context, p []byte, off int64) (int, error) {
	return s.f.ReadAt(p, off)
}

func (s servedFile) WriteAt(_ context.Context, p []byte, off int64) (int, error) {
	return s.f.WriteAt(p, off)
}
func (servedFile) Discard(context.Context, extent.Extent) error { return nil }
func (servedFile) Flush(context.Context) error                  { return nil }

// hangingFile is a servedFile whose reads wait while gate is locked. They report that to waiting.
type hangingFile struct {
	servedFile
	gate    sync.RWMutex
	waiting atomic.Bool
}

func (h *hangingFile) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	if !h.gate.TryRLock() {
		h.waiting.Store(true)
		h.gate.RLock()
	}
	defer h.gate.RUnlock()
	return h.servedFile.ReadAt(ctx, p, off)
}

// launchServed launches a machine whose disk is behind a server in dir. stop ends the server.
func launchServed(t *testing.T, dir string) (m *qemu.Machine, file *hangingFile, stop func()) {
	t.Helper()
	c := smallConfig(t, "served")
	f, err := os.Create(filepath.Join(dir, "disk"))
	must(t, err)
	t.Cleanup(func() { f.Close() })
	const fileBytes = 4 << 20
	must(t, qcow2.Empty(16<<20).WriteTables(f))
	must(t, f.Truncate(fileBytes))
	l, err := qmp.Listen(filepath.Join(dir, served.SocketName))
	must(t, err)
	serving, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	file = &hangingFile{servedFile: servedFile{f}}
	server := nbd.Server{Exports: []nbd.Export{{Size: fileBytes, Reader: file, Writer: file}}}
	go func() { ended <- server.Serve(serving, l) }()
	probes, err := qmp.Listen(filepath.Join(dir, served.ProbeName))
	must(t, err)
	var answering sync.WaitGroup
	answering.Go(func() { served.AnswerProbes(serving, probes, &server) })
	stop = sync.OnceFunc(func() {
		cancel()
		answering.Wait()
		must(t, <-ended)
		must(t, os.Remove(filepath.Join(dir, served.ProbeName)))
	})
	t.Cleanup(stop)
	c.Disks = []qemu.Disk{{Name: "data", Path: f.Name(), Format: qemu.QCOW2, Server: dir}}
	return launch(t, c), file, stop
}

// TestSnapshotDisk_OurReadHangs gives up a snapshot while a read of it waits for the disk. The guest
// needs nothing from the disk, so QEMU must keep running.
func TestSnapshotDisk_OurReadHangs(t *testing.T) {
	closeWhileHanging(t, func(_ *qemu.Machine, s vmm.DiskSnapshot) {
		go s.ReadAt(make([]byte, 4096), 0) // Close ends it
	})
}

// TestSnapshotDisk_CopyHangs is the same for the read that saves old content before a write. It is in
// no queue of the guest once the write has stopped waiting for it.
func TestSnapshotDisk_CopyHangs(t *testing.T) {
	closeWhileHanging(t, func(m *qemu.Machine, _ vmm.DiskSnapshot) {
		must(t, diskIO(t.Context(), m, "data", "aio_write 0 64k"))
	})
}

// closeWhileHanging closes a snapshot while a read that begin has caused hangs. QEMU must still answer.
func closeWhileHanging(t *testing.T, begin func(*qemu.Machine, vmm.DiskSnapshot)) {
	m, file, _ := launchServed(t, t.TempDir())
	ctx := t.Context()
	must(t, diskIO(ctx, m, "data", "write 0 1M"))
	s, err := prepareSnapshot(t, m)
	must(t, err)
	must(t, m.FlushDisks(ctx))
	must(t, s.Fix(ctx))
	must(t, m.Continue(ctx))
	awaitSteps(t, m, 50) // the firmware resets the disk, which waits for all requests
	_, err = s.Open(ctx)
	must(t, err)

	file.gate.Lock()
	answer := sync.OnceFunc(file.gate.Unlock)
	defer answer()
	begin(m, s)
	waittest.Until(t, budget, "the read to hang", file.waiting.Load)
	for _, end := range []func(context.Context) error{s.Close, m.EndFlushes} {
		short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		t.Log(end(short)) // cannot succeed yet
		cancel()
		long, cancel := context.WithTimeout(ctx, 10*time.Second)
		_, err := m.Status(long)
		cancel()
		must(t, err)
	}
	answer()
	must(t, s.Close(ctx))
}

// TestLeaveServer switches to the file below an open snapshot. Afterwards the disk works without its
// server, and its file can grow.
func TestLeaveServer(t *testing.T) {
	dir, ctx := t.TempDir(), t.Context()
	m, file, stop := launchServed(t, dir)
	leave := func(want bool) {
		t.Helper()
		if done, err := m.LeaveServer(ctx, dir); done != want || err != nil {
			t.Fatalf("done: %v (%v), want %v", done, err, want)
		}
	}
	must(t, m.Continue(ctx))
	must(t, diskIO(ctx, m, "data", "write -P 1 0 1M"))
	s, err := prepareSnapshot(t, m)
	must(t, err)
	must(t, m.Stop(ctx))
	leave(false)
	must(t, s.Fix(ctx))
	must(t, m.Continue(ctx))
	_, err = s.Open(ctx)
	must(t, err)
	leave(true)
	stop()
	leave(true)

	must(t, diskIO(ctx, m, "data", "write -P 2 512k 8M"))
	got := make([]byte, 1<<20)
	if _, err := s.ReadAt(got, 0); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{1}, len(got))) {
		t.Errorf("the snapshot has changed (%v)", err)
	}
	must(t, s.Close(ctx))
	must(t, m.FlushDisks(ctx))
	if out, err := exec.Command("qemu-io", "-rU", "-c", "read -P 1 0 512k", "-c", "read -P 2 512k 8M", file.f.Name()).CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// TestLeaveServer_AfterHalfASwitch continues where an agent has died: QEMU has the file, but does not
// use it yet.
func TestLeaveServer_AfterHalfASwitch(t *testing.T) {
	dir, ctx := t.TempDir(), t.Context()
	m, file, stop := launchServed(t, dir)
	must(t, m.Continue(ctx))
	mon, err := qmp.Dial(ctx, m.State().WatchdogPath)
	must(t, err)
	defer mon.Close()
	var nodes []struct {
		Name string `json:"node-name"`
	}
	must(t, mon.Execute(ctx, "query-named-block-nodes", nil, &nodes))
	added := 0
	for _, n := range nodes {
		if layer, ok := strings.CutSuffix(n.Name, "-nbd"); ok {
			must(t, mon.Execute(ctx, "blockdev-add", map[string]any{"driver": "file", "node-name": layer + "-file", "filename": file.f.Name()}, nil))
			added++
		}
	}
	must(t, mon.Close()) // diskIO needs this monitor
	must(t, diskIO(ctx, m, "data", "write -P 1 0 1M"))
	if done, err := m.LeaveServer(ctx, dir); added != 1 || !done || err != nil {
		t.Fatalf("%d files were added; done: %v (%v)", added, done, err)
	}
	stop()
	must(t, diskIO(ctx, m, "data", "write -P 2 1M 8M"))
	must(t, m.FlushDisks(ctx))
	if out, err := exec.Command("qemu-io", "-rU", "-c", "read -P 1 0 1M", "-c", "read -P 2 1M 8M", file.f.Name()).CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
