package qemu_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"fermata/imageio/extent"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/disk"
	"fermata/vmm/qemu/writelog"
)

func (v *victim) io(commands ...string) {
	v.t.Helper()
	must(v.t, diskIO(v.t.Context(), v.Machine, "data", commands...))
}

func (v *victim) cutPower(ctx context.Context, survives func() bool) (writelog.Loss, error) {
	v.t.Helper()
	mark, err := v.Disks().MarkPower(ctx, "data")
	must(v.t, err)
	must(v.t, v.Stop(ctx))
	return v.Disks().CutPower(ctx, mark, survives)
}

func (v *victim) wantLoss(want writelog.Loss) {
	v.t.Helper()
	if got, err := v.cutPower(v.t.Context(), nil); err != nil || got != want {
		v.t.Fatalf("the power cut has lost %+v, %v, want %+v", got, err, want)
	}
}

// wantPages checks that the pages from 1 MiB on are filled with these values.
func wantPages(t *testing.T, content []byte, values ...byte) {
	t.Helper()
	for i, value := range values {
		if page := content[1<<20+i*4096:][:4096]; bytes.Count(page, []byte{value}) != len(page) {
			t.Fatalf("page %d begins with %d, want only %d", i, page[0], value)
		}
	}
}

// TestCutPower sends the guest's requests through the monitor, because no firmware leaves the write cache on.
func TestCutPower(t *testing.T) {
	v := newVictim(t, disk.VirtioBlock)
	for _, step := range []func(*victim){
		losesUnflushedWrites, dropsAWatch, losesStalledWrites, tearsWrites, survivesAnInterruption, recordsAcrossCuts,
		cutsAgain, meetsAFlushInFlight, meetsWritesDuringFlushes,
	} {
		v.io("write -P 1 1M 1M")
		step(v)
		v.wantNoTrace()
	}
}

func losesUnflushedWrites(v *victim) {
	t := v.t
	v.checkpoint(nothing, nothing)
	b := v.begin(disk.Fault{Effect: disk.Watch})
	v.io("write -P 2 1024k 8k", "write -z 1036k 4k")
	// The power fails while the checkpoint is being stored.
	content, _ := v.checkpoint(nothing, func() {
		v.io("write -P 3 1024k 4k", "flush", "write -P 4 1024k 12k", "write -z 1040k 4k", "discard 1088k 64k")
		v.wantLoss(writelog.Loss{Unflushed: 2, Writes: 2, Bytes: 16 << 10})
	})
	wantPages(t, content, 2, 2, 1, 0, 1)
	v.end(b)
	touched := extent.Of(extent.Extent{Off: 1 << 20, Len: 12 << 10}, extent.Extent{Off: 1040 << 10, Len: 4096})
	if w, err := v.Disks().Changes(t.Context(), "data"); err != nil || !w.Written.Equal(touched) {
		t.Fatalf("a rewind sees %+v, %v, want %v as written", w, err, touched)
	}
	content, e := v.checkpoint(nothing, nothing)
	wantPages(t, content, append([]byte{3, 2, 1, 0}, bytes.Repeat([]byte{1}, 60)...)...)
	if !e.Known || !e.Changed.Equal(touched) {
		t.Errorf("the next checkpoint sees %+v, want %v as changed", e, touched)
	}
}

func dropsAWatch(v *victim) {
	b := v.begin(disk.Fault{Effect: disk.Watch})
	v.io("write -P 5 1M 4k")
	if w, err := v.Disks().Changes(v.t.Context(), "data"); err != nil || w.Written.Empty() {
		v.t.Fatalf("during the watch, a rewind sees %+v, %v", w, err)
	}
	v.end(b)
	content, _ := v.checkpoint(nothing, nothing)
	wantPages(v.t, content, 5, 1)
}

func losesStalledWrites(v *victim) {
	stall := v.begin(disk.Fault{Effect: disk.Stall})
	v.io("aio_write -P 6 1M 4k")
	b := v.begin(disk.Fault{Effect: disk.Watch})
	if hits := v.hits(stall); hits != 0 { // only the guest's own requests count while they wait
		v.t.Fatal("the stalled write has passed when the watch began")
	}
	v.wantLoss(writelog.Loss{Unflushed: 1, Writes: 1, Bytes: 4096})
	v.end(b)
	v.end(stall)

	// The watch outlasts the stall, and the agent.
	stall, b = v.begin(disk.Fault{Effect: disk.Stall}), v.begin(disk.Fault{Effect: disk.Watch})
	v.io("aio_write -P 7 1M 8k")
	v.end(stall)
	v.reattach()
	v.wantLoss(writelog.Loss{Unflushed: 1, Writes: 1, Bytes: 8192})
	v.end(b)
	content, _ := v.checkpoint(nothing, nothing)
	wantPages(v.t, content, 1, 1)
}

func tearsWrites(v *victim) {
	v.begin(disk.Fault{Effect: disk.Watch})
	v.io("write -P 8 1M 64k")
	coin, want := rand.New(rand.NewPCG(1, 1)), []byte(nil)
	loss, err := v.cutPower(v.t.Context(), func() bool {
		value := []byte{1, 8}[coin.IntN(2)]
		want = append(want, bytes.Repeat([]byte{value}, 512)...)
		return value == 8
	})
	must(v.t, err)
	content, _ := v.checkpoint(nothing, nothing)
	if !bytes.Equal(content[1<<20:][:64<<10], want) || loss.Bytes != int64(bytes.Count(want, []byte{1})) {
		v.t.Errorf("%+v, but other sectors have survived than were chosen", loss)
	}
}

// survivesAnInterruption ends CutPower while the device does not have its disk.
func survivesAnInterruption(v *victim) {
	b := v.begin(disk.Fault{Effect: disk.Watch})
	v.io("write -P 9 1M 4k")
	ctx, cancel := context.WithCancel(v.t.Context())
	defer cancel()
	if _, err := v.cutPower(ctx, func() bool { cancel(); return true }); err == nil {
		v.t.Fatal("the power cut was not interrupted")
	}
	v.send(b.undo.Calls...)
	v.io("write -P 10 1028k 4k")
	v.end(b)
	content, _ := v.checkpoint(nothing, nothing)
	wantPages(v.t, content, 9, 10, 1)
}

// recordsAcrossCuts loses writes that precede their power cuts, whatever other faults come and go.
func recordsAcrossCuts(v *victim) {
	record := v.begin(disk.Fault{Effect: disk.Record})
	v.end(v.begin(disk.Fault{Effect: disk.Stall}))
	for range 2 {
		v.io("write -P 11 1M 4k")
		v.end(v.begin(disk.Fault{Effect: disk.Watch}))
		b := v.begin(disk.Fault{Effect: disk.Watch})
		v.wantLoss(writelog.Loss{Unflushed: 1, Writes: 1, Bytes: 4096})
		v.end(b)
	}
	v.end(record)
	content, _ := v.checkpoint(nothing, nothing)
	wantPages(v.t, content, 1, 1)
}

func cutsAgain(v *victim) {
	ctx, disks := v.t.Context(), v.Disks()
	b := v.begin(disk.Fault{Effect: disk.Watch})
	v.io("write -P 2 1024k 4k", "flush", "write -P 3 1024k 8k", "write -P 4 1028k 8k")
	mark, err := disks.MarkPower(ctx, "data")
	must(v.t, errors.Join(err, v.Stop(ctx)))
	_, err = disks.Cut(ctx, mark, disk.Tear{Keep: true})
	must(v.t, err)
	if kept, err := disks.Kept(ctx, "data"); err != nil || len(kept) != 2 || kept[1].Off != 1028<<10 {
		v.t.Fatalf("kept %v, %v", kept, err)
	}
	for survives, pages := range map[[2]bool][]byte{
		{false, false}: {2, 1, 1}, {true, false}: {3, 3, 1}, {false, true}: {2, 4, 4}, {true, true}: {3, 4, 4},
	} {
		_, err := disks.Recut(ctx, "data", survives[:])
		must(v.t, err)
		content, _ := v.checkpoint(nothing, nothing)
		wantPages(v.t, content, pages...)
	}
	v.end(b)
	if _, err := disks.Recut(ctx, "data", []bool{true, true}); !errors.Is(err, vmm.ErrUnsupported) {
		v.t.Errorf("after the end of the fault: %v", err)
	}
}

// meetsAFlushInFlight stops a guest whose flush is in the log, but not counted yet. Of the two commands, the first only
// does a flush, and the second only counts one.
func meetsAFlushInFlight(v *victim) {
	ctx, disks := v.t.Context(), v.Disks()
	for _, c := range []struct{ own, keep, doubt bool }{{true, false, false}, {false, false, true}, {true, true, true}} {
		b := v.begin(disk.Fault{Effect: disk.Watch})
		mark, err := disks.MarkPower(ctx, "data")
		must(v.t, err)
		v.io("write -P 12 1M 4k", "flush")
		must(v.t, disks.AroundStop(ctx, func() error {
			if c.own {
				v.io("aio_flush")
			}
			v.io("write -P 13 1028k 4k")
			return v.Command(ctx, "stop", nil)
		}))
		if damage, err := disks.Cut(ctx, mark, disk.Tear{Keep: c.keep}); err != nil || damage.Incomplete != c.doubt {
			v.t.Errorf("%+v: %+v, %v", c, damage, err)
		}
		v.end(b)
		content, _ := v.checkpoint(nothing, nothing)
		wantPages(v.t, content, 12)
	}
}

// meetsWritesDuringFlushes has writes end while flushes are under way, and wants each flush taken for the guest's.
func meetsWritesDuringFlushes(v *victim) {
	ctx, disks := v.t.Context(), v.Disks()
	b := v.begin(disk.Fault{Effect: disk.Watch})
	for range 150 {
		v.io("write -P 14 1M 4k", "aio_write -P 14 1M 64k", "aio_write -P 14 1088k 256k", "flush", "aio_flush")
	}
	v.io("write -P 14 1M 4k", "flush", "aio_flush", "write -P 15 1M 4k")
	mark, err := disks.MarkPower(ctx, "data")
	must(v.t, errors.Join(err, v.Stop(ctx)))
	want := disk.Damage{Loss: writelog.Loss{Unflushed: 1, Writes: 1, Bytes: 4096}}
	if got, err := disks.Cut(ctx, mark, disk.Tear{}); err != nil || got != want {
		v.t.Errorf("the power cut has done %+v, %v, want %+v", got, err, want)
	}
	v.end(b)
}

// TestCutPower_SparesForcedWrites needs a raw disk. From version 10 on, QEMU passes the flag of a forced write (FUA)
// down to such a one, instead of flushing at the top. So a filter in between could lose it.
func TestCutPower_SparesForcedWrites(t *testing.T) {
	c := smallConfig(t, "victim")
	c.Disks = []qemu.Disk{{Name: "data", Path: filepath.Join(t.TempDir(), "data"), Format: qemu.Raw}}
	must(t, os.WriteFile(c.Disks[0].Path, make([]byte, 2<<20), 0o600))
	v := &victim{launch(t, c), t}
	for _, f := range []disk.Fault{{Effect: disk.Record}, {Effect: disk.Fail, IO: disk.Reads}} {
		other, b := v.begin(f), v.begin(disk.Fault{Effect: disk.Watch})
		v.io("write -f -P 2 1024k 8k", "write -P 3 1032k 4k")
		v.wantLoss(writelog.Loss{Unflushed: 1, Writes: 1, Bytes: 4096})
		v.end(b)
		v.end(other)
	}
}
