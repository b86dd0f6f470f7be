package qemu_test

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
	"fermata/vmm/nbd"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/served"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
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

// TestLeaveServer switches to the file below an open snapshot. Afterwards the disk works without its
// server, and its file can grow.
func TestLeaveServer(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	dir := t.TempDir()
	create := func(name string) *os.File {
		f, err := os.Create(filepath.Join(dir, name))
		must(t, err)
		t.Cleanup(func() { f.Close() })
		return f
	}
	const fileBytes = 4 << 20
	f := create("disk")
	must(t, qcow2.Empty(16<<20).WriteTables(f))
	must(t, f.Truncate(fileBytes))
	l, err := qmp.Listen(filepath.Join(dir, served.SocketName))
	must(t, err)
	serving, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	server := nbd.Server{Exports: []nbd.Export{{Size: fileBytes, Reader: servedFile{f}, Writer: servedFile{f}}}}
	go func() { ended <- server.Serve(serving, l) }()

	memory, err := os.MkdirTemp("/dev/shm", "served-test-")
	must(t, err)
	defer os.RemoveAll(memory)
	ctx := t.Context()
	m, err := qemu.Launch(ctx, qemu.Config{
		Name: "g", Accel: qemu.TCG, Machine: "pc-q35-7.2", CPU: "qemu64", MemoryBytes: vmmtest.ProgramMemory, VCPUs: 1,
		Kernel: programFile(t), Dir: filepath.Join(dir, "g"), MemoryDir: memory,
		Disks: []qemu.Disk{{Name: "data", Path: f.Name(), Format: qemu.QCOW2, Server: dir}},
	})
	must(t, err)
	defer m.Detach()
	defer m.Kill(ctx)
	leave := func(want bool) {
		t.Helper()
		if done, err := m.LeaveServer(ctx, dir); done != want || err != nil {
			t.Fatalf("done: %v (%v), want %v", done, err, want)
		}
	}
	must(t, m.Continue(ctx))
	must(t, diskIO(ctx, m, "data", "write -P 1 0 1M"))
	s, err := m.SnapshotDisk(ctx, "data", create("scratch"), 32<<20)
	must(t, err)
	must(t, m.Stop(ctx))
	leave(false)
	must(t, s.Fix(ctx))
	must(t, m.Continue(ctx))
	_, err = s.Open(ctx)
	must(t, err)
	leave(true)
	stop()
	must(t, <-ended)
	leave(true)

	must(t, diskIO(ctx, m, "data", "write -P 2 512k 8M"))
	got := make([]byte, 1<<20)
	if _, err := s.ReadAt(got, 0); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{1}, len(got))) {
		t.Errorf("the snapshot has changed (%v)", err)
	}
	must(t, s.Close(ctx))
	must(t, m.FlushDisks(ctx))
	if out, err := exec.Command("qemu-io", "-rU", "-c", "read -P 1 0 512k", "-c", "read -P 2 512k 8M", f.Name()).CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
