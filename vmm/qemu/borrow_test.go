package qemu_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/blockdev"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

// lender is an adopted machine together with the monitor of its owner.
type lender struct {
	*qemu.Machine
	t     *testing.T
	owner *qmp.Client
}

func newLender(t *testing.T, args ...string) *lender {
	t.Helper()
	mustrun.Need(t, mustrun.QEMU)
	own := filepath.Join(t.TempDir(), "owner")
	f := startForeign(t, "tcg", append(args, "-nodefaults", "-bios", vmmtest.IdleBIOS(t), "-machine", machineType, "-qmp", "unix:"+own+",server=on,wait=off")...)
	m := adopt(t, f, "guest")
	owner, err := qmp.Dial(t.Context(), own)
	must(t, err)
	t.Cleanup(func() { owner.Close() })
	return &lender{m, t, owner}
}

// do runs a command as the owner. Its arguments are JSON, with verbs of package fmt.
func (l *lender) do(command, arguments string, values ...any) string {
	l.t.Helper()
	var answer json.RawMessage
	must(l.t, l.owner.Execute(l.t.Context(), command, json.RawMessage(fmt.Sprintf(arguments, values...)), &answer))
	return string(answer)
}

func (l *lender) write(d blockdev.Disk, value byte, off int) {
	l.t.Helper()
	l.do("human-monitor-command", `{"command-line": "qemu-io -d %s \"write -q -P %d %d 64k\""}`, d.Device, value, off)
}

func (l *lender) startServer() {
	l.t.Helper()
	l.do("nbd-server-start", `{"addr": {"type": "unix", "data": {"path": %q}}}`, filepath.Join(l.t.TempDir(), "nbd"))
}

// cut borrows the disks and fixes a snapshot of each.
func (l *lender) cut() (disks []blockdev.Disk, snapshots []vmm.DiskSnapshot) {
	t, ctx := l.t, l.t.Context()
	t.Helper()
	disks, err := l.Disks().Borrow(ctx)
	must(t, err)
	must(t, l.FlushDisks(ctx))
	for _, d := range disks {
		scratch, err := os.Create(filepath.Join(t.TempDir(), "scratch"))
		must(t, err)
		s, err := l.SnapshotDisk(ctx, d.Name, scratch, 8<<20)
		must(t, errors.Join(err, scratch.Close()))
		snapshots = append(snapshots, s)
	}
	must(t, l.Stop(ctx))
	for _, s := range snapshots {
		must(t, s.Fix(ctx))
	}
	must(t, l.Continue(ctx))
	return disks, snapshots
}

// wantReturned checks that QEMU has no server, nodes or exports of ours, and whether it has bitmaps.
func (l *lender) wantReturned(bitmaps bool) {
	l.t.Helper()
	nodes := l.do("query-named-block-nodes", "{}")
	if strings.Contains(nodes, `"node-name": "fermata`) || strings.Contains(nodes, "fermata-snap") != bitmaps {
		l.t.Errorf("want no nodes of ours, and bitmaps: %t, in %s", bitmaps, nodes)
	}
	l.startServer()
	l.do("nbd-server-stop", "{}")
}

// sparseImage returns a raw image of 8 MiB that begins with 64 KiB of nines.
func sparseImage(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "image")
	must(t, os.WriteFile(path, bytes.Repeat([]byte{9}, 64<<10), 0o600))
	must(t, os.Truncate(path, 8<<20))
	return path
}

func imageOn(t *testing.T, base, format string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "overlay")
	qemuImg(t, "create", "-q", "-f", "qcow2", "-u", "-F", format, "-b", base, path, "8M")
	return path
}

// TestBorrow_CapturesWholeDisks takes two snapshots of disks that are attached in all usual ways.
func TestBorrow_CapturesWholeDisks(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	base, plain, relative := sparseImage(t), sparseImage(t), sparseImage(t)
	middle := imageOn(t, base, "raw")
	top, rebased := imageOn(t, middle, "qcow2"), imageOn(t, "/nowhere", "raw")
	t.Chdir(filepath.Dir(relative))
	l := newLender(t,
		"-drive", "if=virtio,format=qcow2,file="+top,
		"-drive", "format=raw,file=image",
		"-drive", "if=virtio,format=raw,read-only=on,file="+base,
		"-blockdev", "file,node-name=plain,filename="+plain, "-device", "virtio-blk-pci,drive=plain",
		"-blockdev", "qcow2,node-name=n,backing.driver=raw,backing.file.driver=file,backing.file.filename="+base+",file.driver=file,file.filename="+rebased,
		"-device", "virtio-scsi-pci", "-device", "scsi-hd,id=data,drive=n")
	var forms []string
	for _, d := range blockdev.Writable(l.State().Fingerprint.Disks) {
		forms = append(forms, d.Name)
		for _, image := range d.Images {
			forms = append(forms, image.Format, image.Path)
		}
	}
	if want := []string{"data", "qcow2", rebased, "raw", base, "ide0-hd0", "raw", relative, "plain", "raw", plain, "virtio0", "qcow2", top, "qcow2", middle, "raw", base}; !slices.Equal(forms, want) {
		t.Fatalf("disks %q, want %q", forms, want)
	}
	l.capturesTwice(1 << 20)
}

func TestBorrow_CapturesABlockDevice(t *testing.T) {
	device := mustrun.WritableLoopDevice(t, sparseImage(t))
	l := newLender(t, "-drive", "if=virtio,format=raw,cache=none,aio=native,file="+device)
	if top := l.State().Fingerprint.Disks[0].Top(); top.Path != device || !strings.HasPrefix(top.Storage, "device 7:") {
		t.Errorf("image %+v, want %s, identified by its number", top, device)
	}
	l.capturesTwice(8 << 20)
}

// capturesTwice checks two snapshots of disks with the content of sparseImage. mostData is how many bytes
// of each may have to be read.
func (l *lender) capturesTwice(mostData int64) {
	t, ctx := l.t, l.t.Context()
	want, err := os.ReadFile(sparseImage(t))
	must(t, err)
	written := extent.Extent{Off: 4 << 20, Len: 64 << 10}
	for round := range byte(2) {
		disks, snapshots := l.cut()
		for i, s := range snapshots {
			l.write(disks[i], round+1, int(written.Off))
			e, err := s.Open(ctx)
			must(t, err)
			got, data := make([]byte, e.Size), e.Own.Subtract(e.Zero)
			for part := range data.All() {
				_, err := s.ReadAt(got[part.Off:part.End()], part.Off)
				must(t, err)
			}
			if !bytes.Equal(got, want) || data.Bytes() > mostData || e.Known != (round == 1) || e.Known && !e.Changed.Equal(extent.Of(written)) {
				t.Errorf("snapshot %d of disk %s: extents %+v, right content: %t", round, disks[i].Name, e, bytes.Equal(got, want))
			}
			must(t, s.Close(ctx))
			s.Keep()
		}
		copy(want[written.Off:], bytes.Repeat([]byte{round + 1}, int(written.Len)))
		_, err := l.Fingerprint(ctx)
		must(t, errors.Join(err, l.EndFlushes(ctx)))
		l.wantReturned(true)
	}
	must(t, l.Disks().Release(ctx))
	l.wantReturned(false)
}

func TestBorrow_NextHandleCleansUp(t *testing.T) {
	l := newLender(t, "-drive", "if=virtio,format=raw,file="+sparseImage(t))
	_, snapshots := l.cut()
	_, err := snapshots[0].Open(t.Context())
	must(t, errors.Join(err, l.Detach()))
	_ = snapshots[0].Close(t.Context()) // closes only its connections, like the death of an agent
	next, err := qemu.Attach(t.Context(), l.State())
	must(t, err)
	defer next.Detach()
	must(t, next.Disks().Tidy(t.Context())) // Attach may have left that to the background
	l.wantReturned(false)
}

// TestBorrow_YieldsToTheOwner lets the owner use the disks before and during checkpoints.
func TestBorrow_YieldsToTheOwner(t *testing.T) {
	ctx, image := t.Context(), sparseImage(t)
	l := newLender(t, "-blockdev", "raw,node-name=old,file.driver=file,file.filename="+image, "-device", "virtio-scsi-pci", "-device", "scsi-hd,id=root,drive=old")
	busy := func(err error, says string) {
		t.Helper()
		if !errors.Is(err, vmm.ErrDiskBusy) || !strings.Contains(err.Error(), says) {
			t.Errorf("%v, want ErrDiskBusy and %q", err, says)
		}
		must(t, l.Disks().Return(ctx))
	}
	l.startServer()
	_, err := l.Disks().Borrow(ctx)
	must(t, err)
	busy(l.FlushDisks(ctx), "NBD server")
	l.do("nbd-server-stop", "{}") // fails if we have stopped it

	for _, change := range []func(){
		func() {
			l.do("blockdev-add", `{"driver": "qcow2", "node-name": "new", "backing": null, "file": {"driver": "file", "filename": %q}}`, imageOn(t, image, "raw"))
			l.do("blockdev-snapshot", `{"node": "old", "overlay": "new"}`)
		},
		func() {
			l.do("blockdev-add", `{"driver": "file", "node-name": "hot", "filename": %q}`, sparseImage(t))
			l.do("device_add", `{"driver": "scsi-hd", "id": "second", "drive": "hot"}`)
		},
	} {
		_, snapshots := l.cut()
		change()
		must(t, snapshots[0].Close(ctx))
		_, err = l.Fingerprint(ctx)
		busy(err, "changed")
	}
	if disks, err := l.Disks().Borrow(ctx); err != nil || len(disks) != 2 || disks[0].Node != "new" {
		t.Errorf("disks %+v, %v, want the owner's overlay and the new disk", disks, err)
	}

	l.do("blockdev-add", `{"driver": "null-co", "node-name": "copy", "size": %d}`, 8<<20)
	l.do("blockdev-backup", `{"job-id": "nightly", "device": "hot", "target": "copy", "sync": "none"}`)
	_, err = l.Disks().Borrow(ctx)
	busy(err, "nightly")
	must(t, l.Disks().Release(ctx))
	l.wantReturned(false)
}

// TestBorrow_OverlayOnTheFilter follows the advice for an owner who has taken an external snapshot by the
// name of the drive, during a checkpoint.
func TestBorrow_OverlayOnTheFilter(t *testing.T) {
	l := newLender(t, "-drive", "if=virtio,id=root,format=raw,file="+sparseImage(t))
	_, snapshots := l.cut()
	l.do("blockdev-snapshot-sync", `{"device": "root", "mode": "existing", "snapshot-file": %q}`, imageOn(t, "/nowhere", "raw"))
	if err := errors.Join(snapshots[0].Close(t.Context()), l.Disks().Return(t.Context())); !errors.Is(err, vmm.ErrDiskBusy) || !strings.Contains(err.Error(), "block-stream") {
		t.Fatalf("%v, want ErrDiskBusy and a way out", err)
	}
	l.startServer()
	l.do("nbd-server-stop", "{}")
	l.do("block-stream", `{"device": "root"}`)
	waittest.Until(t, budget, "the job to end", func() bool { return l.do("query-block-jobs", "{}") == "[]" })
	l.capturesTwice(8 << 20)
}

func TestAdopt_RefusesDisks(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	socket := filepath.Join(t.TempDir(), "vhost")
	daemon := exec.Command("qemu-storage-daemon", "--blockdev", "null-co,node-name=n,read-zeroes=on", "--export", "vhost-user-blk,id=e,node-name=n,addr.type=unix,addr.path="+socket)
	must(t, daemon.Start())
	t.Cleanup(func() {
		_ = daemon.Process.Kill()
		_ = daemon.Wait()
	})
	waittest.Until(t, budget, "the storage daemon to listen", func() bool {
		listens, err := vmmtest.Listens(socket)
		must(t, err)
		return listens
	})
	args := []string{"-S", "-object", "iothread,id=t", "-device", "virtio-scsi-pci,iothread=t", "-chardev", "socket,id=c,path=" + socket, "-device", "vhost-user-blk-pci,id=far,chardev=c"}
	for id, device := range map[string]string{"a": "virtio-blk-pci,iothread=t", "b": "scsi-hd", "c": "virtio-blk-pci,share-rw=on", "d": "floppy"} {
		args = append(args, "-drive", "if=none,format=raw,id="+id+",file="+sparseImage(t), "-device", device+",drive="+id)
	}
	_, err := qemu.Adopt(t.Context(), "guest", startForeign(t, "tcg", args...).socket, t.TempDir())
	refusals := []string{"disk far (vhost-user-blk-pci) is served outside", "disk c is shared", "disk d is a device of type floppy"}
	if !survivesIOThreads(t) {
		refusals = append(refusals, "disk a is served by an iothread", "disk b is served by an iothread")
	}
	for _, says := range refusals {
		if !errors.Is(err, vmm.ErrUnsavable) || !strings.Contains(err.Error(), says) {
			t.Errorf("%v, want ErrUnsavable and %q", err, says)
		}
	}
}
