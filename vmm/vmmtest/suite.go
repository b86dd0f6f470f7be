package vmmtest

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/imageio/extent"
	"fermata/vmm"
)

const (
	// budget limits every wait in these tests. The longest one is for the program's
	// start on a busy machine whose KVM is nested by software.
	budget = time.Minute

	// settle is the number of steps that count as progress. A machine may still
	// write fewer steps before it obeys a command.
	settle = 20

	// quiet is how long we wait for an answer that a stopped guest must not send.
	quiet = 50 * time.Millisecond
)

// Run checks that a driver fulfils the contract of vmm.Machine.
func Run(t *testing.T, driver Driver) {
	t.Run("life", func(t *testing.T) { testLife(t, driver) })
	t.Run("crash", func(t *testing.T) { testCrash(t, driver) })
	t.Run("broken_launch", func(t *testing.T) { testBrokenLaunch(t, driver) })
}

// testLife follows one guest from its launch to its last restart. Its steps depend on
// each other, to save time: where KVM is nested, a guest takes seconds to start.
func testLife(t *testing.T, driver Driver) {
	b := newRig(t, driver)
	g := b.launch(t, "first", false)
	steps := []struct {
		name string
		step func(*testing.T, *rig, *subject)
	}{
		{"launched_stopped", launchedStopped},
		{"locate", locates},
		{"continue", continues},
		{"stop", stops},
		{"save", saves},
		{"frames", answersFrames},
		{"frames_while_stopped", keepsFrames},
		{"reattach", reattaches},
		{"cancelled", survivesCancel},
		{"restart", restarts},
	}
	for _, s := range steps {
		if !t.Run(s.name, func(t *testing.T) { s.step(t, b, g) }) {
			t.FailNow()
		}
	}
}

func launchedStopped(t *testing.T, b *rig, g *subject) {
	g.wantStatus(t, vmm.StatusPaused)
	if name := g.Name(); name != "first" {
		t.Errorf("name %q, want first", name)
	}
	mem := g.Memory()
	if len(mem) != 1 || mem[0].Size != ProgramMemory {
		t.Fatalf("memory %+v, want one block of %d bytes", mem, ProgramMemory)
	}
	if st, err := os.Stat(mem[0].Path); err != nil || st.Size() != ProgramMemory {
		t.Fatalf("memory file: %v, %v, want %d bytes", st, err, ProgramMemory)
	}
	if _, err := g.LoadDevices(b.ctx, []byte("no state")); !errors.Is(err, vmm.ErrCorrupt) {
		t.Errorf("load invalid bytes: %v, want ErrCorrupt", err)
	}
	if g.console(t) != "" || g.counter(t).Started {
		t.Error("the guest ran before Continue")
	}
}

// locates translates the addresses of the program's counter and ring.
func locates(t *testing.T, b *rig, g *subject) {
	l, ok := g.Machine.(vmm.Locator)
	if !ok {
		t.Fatal("the machine does not implement vmm.Locator")
	}
	counter := vmm.Part{Block: g.Memory()[0].Name, Where: extent.Extent{Off: counterAt, Len: 4096}}
	ring := vmm.Part{Block: counter.Block, Where: extent.Extent{Off: ringAt, Len: 8192}}
	if parts, err := l.Locate(b.ctx, extent.Of(ring.Where, counter.Where)); err != nil || len(parts) != 2 || parts[0] != counter || parts[1] != ring {
		t.Errorf("located %+v, %v, want %+v and %+v", parts, err, counter, ring)
	}
	if parts, err := l.Locate(b.ctx, extent.Set{}); err != nil || len(parts) != 0 {
		t.Errorf("locate no addresses: %+v, %v, want no parts", parts, err)
	}
	for _, e := range []extent.Extent{{Off: ProgramMemory, Len: 4096}, {Off: ProgramMemory - 4096, Len: 8192}} {
		if parts, err := l.Locate(b.ctx, extent.Of(counter.Where, e)); !errors.Is(err, vmm.ErrNotRAM) {
			t.Errorf("locate %s: %+v, %v, want ErrNotRAM", e, parts, err)
		}
	}
}

func continues(t *testing.T, b *rig, g *subject) {
	g.cont(t)
	g.cont(t)
	g.wantStatus(t, vmm.StatusRunning)
	g.progress(t)
	if _, err := g.SaveDevices(b.ctx); !errors.Is(err, vmm.ErrNotStopped) {
		t.Errorf("save a running guest: %v, want ErrNotStopped", err)
	}
	g.progress(t)
}

func stops(t *testing.T, b *rig, g *subject) {
	g.stop(t)
	g.wantStatus(t, vmm.StatusPaused)
	ram, console := g.digest(t), g.console(t)
	g.stop(t)
	for range 5 { // a running guest would take many steps while we hash its memory
		if g.digest(t) != ram {
			t.Fatal("memory changed while the guest was stopped")
		}
	}
	if g.console(t) != console {
		t.Fatal("the guest wrote while it was stopped")
	}
	g.wantStatus(t, vmm.StatusPaused)
	g.cont(t)
	g.progress(t)
}

func saves(t *testing.T, b *rig, g *subject) {
	g.stop(t)
	before := g.counter(t)
	var sizes [2]int
	for i := range sizes {
		start := time.Now()
		state, err := g.SaveDevices(b.ctx)
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("saved %d bytes in %v", len(state), time.Since(start))
		sizes[i] = len(state)
		g.wantStatus(t, vmm.StatusPaused)
	}
	if sizes[0] == 0 || sizes[0] > 2*sizes[1] || sizes[1] > 2*sizes[0] {
		t.Errorf("two states of one stopped guest have %d and %d bytes, want similar sizes", sizes[0], sizes[1])
	}
	if after := g.counter(t); after != before {
		t.Errorf("counter changed from %+v to %+v while the guest was stopped", before, after)
	}
	g.cont(t)
	g.progress(t)
}

// answersFrames checks that a running guest answers all frames in order. It also checks
// that no frame is lost if the guest is stopped once its socket is empty.
func answersFrames(t *testing.T, b *rig, g *subject) {
	w := g.wire
	b.must(t, w.send(sequence(1, 30)...))
	b.must(t, w.expect(sequence(1, 30)...))

	b.must(t, w.send(sequence(31, 40)...))
	b.until(t, "the machine to read all frames", func() (bool, error) {
		n, err := w.queued()
		return n == 0, err
	})
	g.stop(t)
	g.cont(t)
	b.must(t, w.expect(sequence(31, 40)...))
}

// keepsFrames checks that the guest answers frames that arrive while it is stopped, but
// only after Continue.
func keepsFrames(t *testing.T, b *rig, g *subject) {
	g.stop(t)
	b.must(t, g.wire.send(sequence(101, 105)...))
	b.must(t, g.wire.silent(quiet))
	g.cont(t)
	b.must(t, g.wire.expect(sequence(101, 105)...))
}

// reattaches checks that a second handle can do everything after the first one was
// detached, and that it gets the network card's files back from the machine.
func reattaches(t *testing.T, b *rig, g *subject) {
	b.must(t, g.Detach())
	b.must(t, g.Detach())
	if err := g.Stop(b.ctx); !errors.Is(err, vmm.ErrDetached) {
		t.Errorf("stop through a detached handle: %v, want ErrDetached", err)
	}
	g.progress(t)
	again, err := g.Reattach(b.ctx)
	if err != nil {
		t.Fatal(err)
	}
	g.Guest = again
	g.wantStatus(t, vmm.StatusRunning)
	g.stop(t)
	g.cont(t)
	g.progress(t)

	holder, ok := g.Machine.(vmm.NICHolder)
	if !ok {
		return
	}
	keep, file, err := holder.NICFiles(nicName)
	if err != nil {
		t.Fatal(err)
	}
	defer keep.Close()
	defer file.Close()
	b.must(t, wire{keep}.send(sequence(201, 205)...))
	b.must(t, wire{keep}.expect(sequence(201, 205)...))
	if _, _, err := holder.NICFiles("absent"); !errors.Is(err, vmm.ErrUnknownNIC) {
		t.Errorf("files of a missing card: %v, want ErrUnknownNIC", err)
	}
}

// survivesCancel checks that the machine still works after a call was cancelled.
func survivesCancel(t *testing.T, b *rig, g *subject) {
	ctx, cancel := context.WithCancel(b.ctx)
	cancel()
	if err := g.Stop(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("stop under a cancelled context: %v, want context.Canceled", err)
	}
	g.cont(t)
	g.progress(t)
}

// restarts checks that a restored guest continues with the next step. It restores one
// checkpoint twice, and also takes and restores a checkpoint of a restored guest.
func restarts(t *testing.T, b *rig, g *subject) {
	g.stop(t)
	cp := b.checkpoint(t, g)
	g.cont(t)
	g.progress(t)
	g.kill(t)

	second := b.restart(t, "second", cp)
	second.cont(t)
	second.progress(t)
	b.must(t, second.wire.send(sequence(301, 305)...))
	b.must(t, second.wire.expect(sequence(301, 305)...))
	second.stop(t)
	next := b.checkpoint(t, second)
	second.kill(t)

	third := b.restart(t, "third", next)
	third.cont(t)
	third.progress(t)
	third.kill(t)

	rollback := b.restart(t, "rollback", cp)
	rollback.cont(t)
	rollback.progress(t)
	rollback.kill(t)
}

func testCrash(t *testing.T, driver Driver) {
	b := newRig(t, driver)
	g := b.launch(t, "crash", false)
	g.cont(t)
	select {
	case <-g.Exited():
		t.Fatal("Exited was closed before the crash")
	default:
	}
	b.must(t, driver.Crash(g.Guest))
	select {
	case <-g.Exited():
	case <-time.After(budget):
		t.Fatalf("Exited is still open %s after the crash", budget)
	}
	g.wantStatus(t, vmm.StatusDead)
	if err := g.Stop(b.ctx); !errors.Is(err, vmm.ErrGone) {
		t.Errorf("stop a dead guest: %v, want ErrGone", err)
	}
	if _, err := g.Reattach(b.ctx); !errors.Is(err, vmm.ErrGone) {
		t.Errorf("attach to a dead guest: %v, want ErrGone", err)
	}
	g.kill(t)
}

func testBrokenLaunch(t *testing.T, driver Driver) {
	b := newRig(t, driver)
	spec := b.spec(t, "broken", false)
	if err := driver.LaunchBroken(b.ctx, spec); err == nil {
		t.Fatal("a broken launch reported no error")
	} else {
		t.Log(err)
	}
	for _, dir := range []string{spec.Dir, spec.MemoryDir} {
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
		for _, e := range entries {
			t.Errorf("a broken launch left %s behind", filepath.Join(dir, e.Name()))
		}
	}
}

// digestFile returns the SHA-256 of a file.
func digestFile(path string) (sum [sha256.Size]byte, err error) {
	f, err := os.Open(path)
	if err != nil {
		return sum, err
	}
	defer f.Close()
	h := sha256.New()
	_, err = io.Copy(h, f)
	return [sha256.Size]byte(h.Sum(nil)), err
}
