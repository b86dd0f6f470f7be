package qemu_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/disk"
	"fermata/vmm/qemu/qemutest"
	"fermata/vmm/qmp"
)

// Addresses in the memory of servant, and its orders.
const (
	bufferAt = 0x8000
	orderAt  = 0x9000 // followed by the status of the last order, and by 1 once it has booted

	orderRead, orderWrite = 2, 3
)

// servant is a boot sector that reads or writes the second sector of its disk whenever it finds an order.
var servant = []byte{
	0x31, 0xc0, // xor ax, ax
	0x8e, 0xc0, // mov es, ax
	0x8e, 0xd8, // mov ds, ax
	0xc6, 0x06, 0x02, 0x90, 0x01, // mov byte [orderAt+2], 1
	0xfb, 0xf4, // again: sti; hlt
	0x8a, 0x26, 0x00, 0x90, // mov ah, [orderAt]
	0x84, 0xe4, // test ah, ah
	0x74, 0xf6, // jz again
	0xb0, 0x01, // mov al, 1 (one sector)
	0xbb, 0x00, 0x80, // mov bx, bufferAt
	0xb9, 0x02, 0x00, // mov cx, 2 (the second one)
	0xba, 0x80, 0x00, // mov dx, 0x80 (of the first disk)
	0xcd, 0x13, // int 0x13
	0x30, 0xc0, // xor al, al
	0xa3, 0x00, 0x90, // mov [orderAt], ax
	0xeb, 0xe2, // jmp again
}

// victim is a machine whose disk gets faults.
type victim struct {
	*qemu.Machine
	t *testing.T
}

// newVictim launches a machine that would boot servant, confined if that is possible.
func newVictim(t *testing.T, drive disk.Drive) *victim {
	t.Helper()
	c := smallConfig(t, "victim")
	c.Kernel, c.Disks = "", []qemu.Disk{overlayDisk(t, 0)}
	c.Disks[0].Drive, c.Disks[0].NoFlush = drive, true
	if os.Geteuid() == 0 {
		c.Confine = confined(t)
	}
	image := make([]byte, 8<<20)
	copy(image, servant)
	copy(image[510:], []byte{0x55, 0xaa})
	must(t, os.WriteFile(c.Disks[0].Backing.Path, image, 0o600))
	return &victim{launch(t, c), t}
}

// memory writes and then reads the guest's memory.
func (v *victim) memory(at int64, write []byte, read int) []byte {
	v.t.Helper()
	ram, got := v.Memory()[0], make([]byte, read)
	f, err := os.OpenFile(ram.Path, os.O_RDWR, 0)
	must(v.t, err)
	_, writeErr := f.WriteAt(write, ram.Offset+at)
	_, readErr := f.ReadAt(got, ram.Offset+at)
	must(v.t, errors.Join(writeErr, readErr, f.Close()))
	return got
}

func (v *victim) boot() {
	v.t.Helper()
	must(v.t, v.Continue(v.t.Context()))
	waittest.Until(v.t, budget, "the guest to boot", func() bool { return v.memory(orderAt, nil, 3)[2] == 1 })
}

// order makes the guest read its sector, or fill it with a value.
func (v *victim) order(what, value byte) {
	v.memory(bufferAt, bytes.Repeat([]byte{value}, 512), 0)
	v.memory(orderAt, []byte{what}, 0)
}

func (v *victim) busy() bool { return v.memory(orderAt, nil, 1)[0] != 0 }

// wantAnswer waits until the guest has carried out its order.
func (v *victim) wantAnswer(success bool) {
	v.t.Helper()
	waittest.Until(v.t, budget, "the disk to answer", func() bool { return !v.busy() })
	if status := v.memory(orderAt, nil, 2)[1]; (status == 0) != success {
		v.t.Fatalf("the guest's request has status %#x, want success: %t", status, success)
	}
}

func (v *victim) try(what, value byte, success bool) {
	v.t.Helper()
	v.order(what, value)
	v.wantAnswer(success)
}

// begun is a fault of the victim's disk.
type begun struct {
	disk.Fault
	undo  disk.Undo
	since uint64
}

func (v *victim) begin(f disk.Fault) (b begun) {
	v.t.Helper()
	f.Disk = "data"
	undo, err := v.Disks().PlanFault(v.t.Context(), f)
	must(v.t, err)
	since, err := v.Disks().BeginFault(v.t.Context(), f)
	must(v.t, err)
	return begun{f, undo, since}
}

func (v *victim) end(b begun) {
	v.t.Helper()
	must(v.t, v.Disks().EndFault(v.t.Context(), b.Fault))
}

func (v *victim) hits(b begun) uint64 {
	v.t.Helper()
	hits, _, err := v.Disks().CountFault(v.t.Context(), b.Fault, b.since)
	must(v.t, err)
	return hits
}

// wantWaiting checks that the guest's request has reached the disk, and is not answered while QEMU does other work.
func (v *victim) wantWaiting(b begun, hits uint64) {
	v.t.Helper()
	waittest.Until(v.t, budget, "the request to arrive", func() bool { return v.hits(b) >= hits })
	for range 20 {
		if got := v.hits(b); got != hits || !v.busy() {
			v.t.Fatalf("%d hits, the guest waits: %t; want %d and true", got, v.busy(), hits)
		}
	}
}

// send sends commands through the watchdog's monitor, and ignores refusals.
func (v *victim) send(calls ...*qmp.Call) {
	v.t.Helper()
	mon, err := qmp.Dial(v.t.Context(), v.State().WatchdogPath)
	must(v.t, err)
	for _, call := range calls {
		var refused *qmp.Error
		if err := mon.Batch(v.t.Context(), call); !errors.As(err, &refused) {
			must(v.t, err)
		}
	}
	must(v.t, mon.Close())
}

// reattach continues with a new handle, as the next agent does.
func (v *victim) reattach() {
	v.t.Helper()
	must(v.t, v.Detach())
	m, err := qemu.Attach(v.t.Context(), v.State())
	must(v.t, err)
	v.t.Cleanup(func() { end(v.t, m) })
	v.Machine = m
}

func (v *victim) wantNoTrace() {
	v.t.Helper()
	var blocks, nodes, exports json.RawMessage
	v.send(&qmp.Call{Name: "query-block", Result: &blocks}, &qmp.Call{Name: "query-named-block-nodes", Result: &nodes},
		&qmp.Call{Name: "query-block-exports", Result: &exports})
	files, err := filepath.Glob(filepath.Join(v.State().Config.Dir, "*"))
	must(v.t, err)
	all := fmt.Sprintf("%s %s %s %s", blocks, nodes, exports, files)
	for _, trace := range []string{"fermata-fault", "null-co", "blkdebug"} {
		if i := strings.Index(all, trace); i >= 0 {
			v.t.Fatalf("a fault has left %.60s", all[i:])
		}
	}
}

// checkpoint takes a snapshot as a round does. Its functions run when it is prepared, and when it is fixed.
func (v *victim) checkpoint(prepared, fixed func()) ([]byte, vmm.DiskExtents) {
	v.t.Helper()
	t, ctx := v.t, v.t.Context()
	status, err := v.Status(ctx)
	must(t, errors.Join(err, v.FlushDisks(ctx), v.ReadySave(ctx)))
	s, err := prepareSnapshot(t, v.Machine)
	must(t, err)
	must(t, v.ReadyPause(ctx))
	prepared()
	must(t, errors.Join(v.FlushDisks(ctx), v.Stop(ctx), s.Fix(ctx)))
	_, err = v.SaveDevices(ctx)
	must(t, err)
	if status == vmm.StatusRunning {
		must(t, v.Continue(ctx))
	}
	v.ForgetPause()
	fixed()
	e, err := s.Open(ctx)
	must(t, err)
	content := make([]byte, e.Size)
	_, err = s.ReadAt(content, 0)
	s.Keep()
	must(t, errors.Join(err, s.Intact(ctx), s.Close(ctx), v.EndFlushes(ctx)))
	return content, e
}

func nothing() {}

// wantCheckpoint checks the guest's sector in a checkpoint.
func (v *victim) wantCheckpoint(value byte, prepared, fixed func()) {
	v.t.Helper()
	if content, e := v.checkpoint(prepared, fixed); content[512] != value || e.Own.Bytes() != 64<<10 {
		v.t.Fatalf("the snapshot has %d in the guest's sector and holds %v, want %d and one cluster",
			content[512], e.Own, value)
	}
}

// TestFault_GuestSees runs all cases in one guest.
func TestFault_GuestSees(t *testing.T) {
	for name, drive := range map[string]disk.Drive{"virtio": disk.VirtioBlock, "scsi": disk.SCSIDisk} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // the guest mostly waits for its timer
			v := newVictim(t, drive)
			v.boot()
			steps := []func(*victim){seesErrors, seesSomeErrors, waitsForAStall, waitsForALimit}
			if drive == disk.VirtioBlock {
				steps = append(steps, checkpointsDuringFaults, recoversWithoutUs)
			}
			for _, step := range steps {
				step(v)
				v.wantNoTrace()
				v.try(orderWrite, 1, true)
			}
		})
	}
}

// seesErrors relies on the firmware. It never flushes, but turns the write cache of a virtio disk off, so that each
// write includes a flush.
func seesErrors(v *victim) {
	for io, want := range map[disk.IO]uint64{"": 2, disk.Reads: 1, disk.Writes: 1, disk.Flushes: 1} {
		if io == disk.Flushes && v.State().Config.Disks[0].Drive != disk.VirtioBlock {
			continue
		}
		b := v.begin(disk.Fault{Effect: disk.Fail, IO: io})
		v.try(orderRead, 0, io == disk.Writes || io == disk.Flushes)
		v.try(orderWrite, 2, io == disk.Reads)
		if got := v.hits(b); got != want {
			v.t.Errorf("io %q: %d hits, want %d", io, got, want)
		}
		v.end(b)
	}
}

func seesSomeErrors(v *victim) {
	b := v.begin(disk.Fault{Effect: disk.Fail, Sample: disk.Sample{Skip: 1, Count: 2}})
	for i, what := range []byte{orderWrite, orderWrite, orderRead, orderWrite, orderRead} {
		v.try(what, 2, i != 1 && i != 2)
	}
	if got := v.hits(b); got != 2 {
		v.t.Errorf("%d hits, want 2", got)
	}
	v.end(b)

	b = v.begin(disk.Fault{Effect: disk.Fail, IO: disk.Reads, Sample: disk.Sample{Skip: 1}})
	for i, what := range []byte{orderWrite, orderRead, orderRead, orderWrite, orderRead} {
		v.try(what, 2, i != 2 && i != 4)
	}
	v.end(b)
}

func waitsForAStall(v *victim) {
	for _, c := range []struct {
		io           disk.IO
		held, spared byte
	}{{"", orderRead, 0}, {"", orderWrite, 0}, {disk.Reads, orderRead, orderWrite}, {disk.Writes, orderWrite, orderRead}} {
		b := v.begin(disk.Fault{Effect: disk.Stall, IO: c.io})
		if c.spared != 0 {
			v.try(c.spared, 3, true)
		}
		v.order(c.held, 3)
		v.wantWaiting(b, 1)
		v.end(b)
		v.wantAnswer(true)
	}
}

func waitsForALimit(v *victim) {
	b := v.begin(disk.Fault{Effect: disk.Slow, IO: disk.Writes, BytesPerSecond: 1})
	v.try(orderWrite, 4, true)
	v.try(orderRead, 0, true)
	v.order(orderWrite, 5)
	v.wantWaiting(b, 1)
	v.end(b)
	v.wantAnswer(true)

	b = v.begin(disk.Fault{Effect: disk.Slow, BytesPerSecond: 1 << 20, IOPS: 100})
	v.try(orderWrite, 4, true)
	v.try(orderWrite, 5, true)
	if hits := v.hits(b); hits != 0 {
		v.t.Errorf("a limit that was not reached has %d hits", hits)
	}
	v.end(b)
}

func checkpointsDuringFaults(v *victim) {
	b := v.begin(disk.Fault{Effect: disk.Stall})
	v.order(orderWrite, 6)
	v.wantWaiting(b, 1)
	v.wantCheckpoint(6, nothing, func() {
		v.wantAnswer(true)
		v.order(orderWrite, 7)
		v.wantWaiting(b, 2)
	})
	v.wantAnswer(true)
	v.order(orderWrite, 8)
	v.wantWaiting(b, 3)
	v.wantCheckpoint(8, func() { v.end(b); v.wantAnswer(true) }, func() { v.try(orderWrite, 9, true) })

	fail := func() { b = v.begin(disk.Fault{Effect: disk.Fail}) }
	v.wantCheckpoint(9, fail, func() { v.try(orderWrite, 10, false) })
	v.try(orderRead, 0, false)
	v.wantCheckpoint(9, nothing, func() { v.end(b); v.try(orderWrite, 11, true) })
	v.wantCheckpoint(11, nothing, func() { v.try(orderWrite, 12, true); fail() })
	v.try(orderRead, 0, false)
	v.end(b)
}

func recoversWithoutUs(v *victim) {
	b := v.begin(disk.Fault{Effect: disk.Stall})
	v.order(orderWrite, 13)
	v.wantWaiting(b, 1)
	v.reattach()
	v.wantWaiting(b, 1)
	must(v.t, v.FlushAside(v.t.Context()))
	v.send(append(b.undo.Calls, b.undo.Calls...)...)
	v.wantAnswer(true)
	v.try(orderWrite, 14, true)
	v.end(b)

	b = v.begin(disk.Fault{Effect: disk.Fail})
	v.try(orderWrite, 15, false)
	v.send(append(b.undo.Calls, b.undo.Calls...)...)
	v.try(orderWrite, 16, true)
	if _, active, err := v.Disks().CountFault(v.t.Context(), b.Fault, b.since); active || err != nil {
		v.t.Errorf("an undone fault is active: %t, %v", active, err)
	}
	v.reattach() // it removes the rest
}

func TestFault_Refusals(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	qemutest.Build{Lacks: []string{"blklogwrites"}}.Install(t)
	c := smallConfig(t, "refuses")
	c.Disks = []qemu.Disk{overlayDisk(t, 0), overlayDisk(t, 0), overlayDisk(t, 0)}
	c.Disks[1].Name, c.Disks[1].WriteError = "stops", qemu.OnErrorStop
	c.Disks[2].Name, c.Disks[2].ReadOnly = "fixed", true
	v := &victim{launch(t, c), t}
	stall, fail := v.begin(disk.Fault{Effect: disk.Stall}), v.begin(disk.Fault{Effect: disk.Fail, IO: disk.Writes})
	for want, f := range map[string]disk.Fault{
		"has no disk":          {Disk: "other", Effect: disk.Fail},
		"werror: stop":         {Disk: "stops", Effect: disk.Fail, IO: disk.Writes},
		"read-only":            {Disk: "fixed", Effect: disk.Fail},
		"cannot delay a flush": {Disk: "stops", Effect: disk.Stall, IO: disk.Flushes},
		"a limit must be":      {Disk: "stops", Effect: disk.Slow, IOPS: 1 << 60},
		"driver blklogwrites":  {Disk: "data", Effect: disk.Watch},
		"is limited already":   {Disk: "data", Effect: disk.Slow, IOPS: 1},
		"another fault":        {Disk: "data", Effect: disk.Fail, IO: disk.Reads},
	} {
		_, err := v.Disks().PlanFault(t.Context(), f)
		if !errors.Is(err, vmm.ErrUnsupported) && !errors.Is(err, vmm.ErrDiskBusy) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want a refusal with %q", f, err, want)
		}
	}
	v.end(stall)
	v.end(fail)
	v.wantNoTrace()
}

func TestFault_RefusesAnArrivingDisk(t *testing.T) {
	dir := t.TempDir()
	m, _, _ := launchServed(t, dir)
	f := disk.Fault{Disk: "data", Effect: disk.Stall}
	if _, err := m.Disks().PlanFault(t.Context(), f); !errors.Is(err, vmm.ErrDiskBusy) {
		t.Errorf("%v, want ErrDiskBusy", err)
	}
	must(t, m.Continue(t.Context()))
	_, err := m.LeaveServer(t.Context(), dir)
	must(t, err)
	v := &victim{m, t}
	v.end(v.begin(f))
}
