package qemu_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"fermata/internal/imagelock"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/disk"
	"fermata/vmm/qemu/qemutest"
)

const remoteMark = "on another server"

// remoteImage is a file on a mount without locks. The part of it with remoteMark may fail or hang.
type remoteImage struct {
	fs.Inode
	content []byte
	fails   atomic.Bool
	asked   atomic.Bool
	gate    sync.RWMutex
	served  atomic.Int64 // reads of that part

	file  *os.File
	evict func() // leaves all its descriptors dead
}

func (r *remoteImage) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Size, out.Mode = uint64(len(r.content)), 0o644
	return 0
}

func (r *remoteImage) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, 0
}

func (r *remoteImage) Read(_ context.Context, _ fs.FileHandle, to []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	to = to[:copy(to, r.content[min(int(off), len(r.content)):])]
	if bytes.Contains(to, []byte(remoteMark)) {
		r.asked.Store(true)
		r.gate.RLock()
		defer r.gate.RUnlock()
		if r.fails.Load() {
			return nil, syscall.EIO
		}
		r.served.Add(1)
	}
	return fuse.ReadResultData(to), 0
}

func (*remoteImage) Setlk(context.Context, fs.FileHandle, uint64, *fuse.FileLock, uint32) syscall.Errno {
	return syscall.ENOSYS
}

// Flush tells the kernel to send no more flushes. Each child of this process would cause one between fork and exec,
// when the process may be unable to answer.
func (*remoteImage) Flush(context.Context, fs.FileHandle) syscall.Errno { return syscall.ENOSYS }

func mountImage(t *testing.T, content []byte) *remoteImage {
	t.Helper()
	mustrun.Need(t, mustrun.FUSE)
	r, root, dir := &remoteImage{content: content}, &fs.Inode{}, t.TempDir()
	server, err := fs.Mount(dir, root, &fs.Options{
		MountOptions: fuse.MountOptions{DirectMount: true, EnableLocks: true},
		OnAdd: func(ctx context.Context) {
			root.AddChild("image", root.NewPersistentInode(ctx, r, fs.StableAttr{}), false)
		},
	})
	must(t, err)
	r.evict = sync.OnceFunc(func() {
		must(t, syscall.Unmount(dir, syscall.MNT_FORCE|syscall.MNT_DETACH))
		server.Wait()
	})
	t.Cleanup(r.evict)
	path := filepath.Join(dir, "image")
	fd, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_CLOEXEC, 0) // os.Open would poll it
	must(t, err)
	first, err := syscall.Dup(fd)
	must(t, errors.Join(err, syscall.Close(first))) // see Flush
	r.file = os.NewFile(uintptr(fd), path)
	t.Cleanup(func() { _ = r.file.Close() }) // fails after evict
	must(t, imagelock.Read(r.file))
	return r
}

func (r *remoteImage) image(format qemu.DiskFormat) *qemu.Image {
	stamp := &qemu.Stamp{Size: int64(len(r.content))}
	return &qemu.Image{Path: r.file.Name(), Format: format, File: r.file, Shared: stamp}
}

// outageCase is a guest whose firmware and boot sector need the remote part of an image.
type outageCase struct {
	writes, readOnly bool
	drive            disk.Drive
	format           qemu.DiskFormat
}

func (o outageCase) launch(t *testing.T) (*qemu.Machine, *remoteImage) {
	t.Helper()
	c := smallConfig(t, "waits")
	content := append(slices.Clone(writer), make([]byte, 8<<20-len(writer)-100)...) // the last sector is incomplete
	if o.writes {
		copy(content[1024:], remoteMark) // in the same cluster
	} else {
		content[6], content[9] = 2, 0x7e // the function of the BIOS that reads, and an address behind the program
		copy(content[512:], remoteMark)
	}
	if o.format == qemu.QCOW2 {
		raw, converted := rawDisk(t, "raw"), filepath.Join(t.TempDir(), "converted")
		must(t, os.WriteFile(raw, content, 0o600))
		qemuImg(t, "convert", "-O", "qcow2", raw, converted)
		var err error
		content, err = os.ReadFile(converted)
		must(t, err)
	}
	remote := mountImage(t, content)
	d, base := overlayDisk(t, 0), remote.image(o.format)
	if d.Backing = base; o.readOnly {
		d = qemu.Disk{Name: d.Name, Path: base.Path, Format: o.format, ReadOnly: true, File: base.File, Shared: base.Shared}
	}
	d.Drive = o.drive
	c.Kernel, c.Disks = "", []qemu.Disk{d}
	return launch(t, c), remote
}

func awaitDiskError(t *testing.T, m *qemu.Machine, want vmm.DiskError) {
	t.Helper()
	if err := m.Continue(t.Context()); !errors.Is(err, vmm.ErrIOError) {
		must(t, err)
	}
	waittest.Until(t, budget, fmt.Sprintf("the error %+v", want), func() bool {
		failed, err := m.DiskErrors(t.Context())
		must(t, err)
		return len(failed) == 1 && failed[0] == want
	})
}

func (o outageCase) run(t *testing.T) {
	ctx := t.Context()
	m, remote := o.launch(t)
	if devices := strings.Join(m.State().Fingerprint.Devices, " "); strings.Contains(devices, "error=") {
		t.Errorf("devices %s: other releases would refuse its checkpoints", devices)
	}
	want := vmm.DiskError{
		Disk: "data", Image: remote.file.Name(), Cause: "Input/output error",
		Unsure: !o.readOnly && !m.State().Config.MarksOutages,
	}
	remote.fails.Store(true)
	awaitDiskError(t, m, want)
	for _, fails := range []bool{true, false} { // the first remount does not help
		remote.evict()
		remote = mountImage(t, remote.content)
		remote.fails.Store(fails)
		must(t, m.ReplaceImages(ctx, "data", remote.image(o.format)))
		if fails {
			awaitDiskError(t, m, want)
		}
	}
	must(t, m.Continue(ctx))
	waittest.Until(t, budget, "the read to be repeated", func() bool { return remote.served.Load() > 0 })
	wantStatus(t, m, vmm.StatusRunning)
	must(t, m.ReleaseImages(ctx))
	open, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", m.PID()))
	must(t, err)
	open = slices.DeleteFunc(open, func(fd string) bool {
		target, _ := os.Readlink(fd) // it may have been closed
		return filepath.Base(target) != "image"
	})
	if len(open) != 1 {
		t.Errorf("QEMU has %d descriptors of the image, want 1", len(open))
	}
}

// TestOutage stops guests at the errors of their images, and continues them on a new mount.
func TestOutage(t *testing.T) {
	t.Run("read-only", outageCase{readOnly: true, format: qemu.Raw}.run)
	t.Run("read", outageCase{drive: disk.SCSIDisk, format: qemu.Raw}.run)
	t.Run("write", outageCase{writes: true, format: qemu.QCOW2}.run)
	t.Run("RHEL", func(t *testing.T) {
		mustrun.Need(t, mustrun.QEMU)
		qemutest.RHEL().Install(t)
		outageCase{writes: true, format: qemu.Raw}.run(t)
	})
}

// TestOutage_OtherTrouble checks that a read that hangs is found, and that injected errors still reach the guest.
func TestOutage_OtherTrouble(t *testing.T) {
	ctx := t.Context()
	m, remote := outageCase{format: qemu.Raw}.launch(t)
	remote.gate.Lock()
	answer := sync.OnceFunc(remote.gate.Unlock)
	defer answer()
	must(t, m.Continue(ctx))
	waittest.Until(t, budget, "a read that hangs", remote.asked.Load)
	var pending map[string]string
	waittest.Until(t, budget, "that read to be found", func() bool {
		pending = m.PendingReads()
		return slices.Contains(slices.Collect(maps.Values(pending)), remote.file.Name())
	})
	if later := m.PendingReads(); !maps.Equal(later, pending) {
		t.Errorf("pending reads %q, and then %q", pending, later)
	}
	answer()

	fault := disk.Fault{Disk: "data", Effect: disk.Fail, IO: disk.Reads}
	since, err := m.Disks().BeginFault(ctx, fault)
	must(t, err)
	waittest.Until(t, budget, "errors", func() bool {
		hits, _, err := m.Disks().CountFault(ctx, fault, since)
		must(t, err)
		return hits > 1
	})
	wantStatus(t, m, vmm.StatusRunning)
}
