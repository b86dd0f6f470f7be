package vmmtest

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/protocol/wait"
	"fermata/vmm"
)

const nicName = "eth0"

// rig creates the machines of one test and cleans up after them.
type rig struct {
	ctx       context.Context
	t         *testing.T
	driver    Driver
	dir       string
	memoryDir string
}

func newRig(t *testing.T, driver Driver) *rig {
	t.Helper()
	memoryDir, err := os.MkdirTemp(driver.MemoryDir, "vmmtest-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(memoryDir) })
	return &rig{ctx: t.Context(), t: t, driver: driver, dir: t.TempDir(), memoryDir: memoryDir}
}

func (b *rig) must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// until waits until reached returns true. what completes the sentence "waited for".
func (b *rig) until(t *testing.T, what string, reached func() (bool, error)) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), budget)
	defer cancel()
	if err := wait.Until(ctx, 2*time.Millisecond, reached); err != nil {
		t.Fatalf("waited %s for %s: %v", budget, what, err)
	}
}

func (b *rig) spec(t *testing.T, name string, incoming bool) Spec {
	t.Helper()
	file, keep, err := SocketPair()
	if err != nil {
		t.Fatal(err)
	}
	b.t.Cleanup(func() { file.Close(); keep.Close() })
	return Spec{
		Name: name, Dir: filepath.Join(b.dir, name), MemoryDir: b.memoryDir, Incoming: incoming,
		NIC: nicName, MAC: guestMACText, File: file, Keep: keep,
	}
}

// subject is a guest under test, together with the output of the guest from whose
// checkpoint it was restarted.
type subject struct {
	Guest
	b      *rig
	wire   wire
	before string // the program's output up to the checkpoint
}

// launch starts a machine. The machine lives until the test of the rig ends, which may
// be later than the end of t.
func (b *rig) launch(t *testing.T, name string, incoming bool) *subject {
	t.Helper()
	return b.launchSpec(t, b.spec(t, name, incoming))
}

// launchSpec is like launch, for a machine with particular properties.
func (b *rig) launchSpec(t *testing.T, spec Spec) *subject {
	t.Helper()
	start := time.Now()
	g, err := b.driver.Launch(b.ctx, spec)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("launched %s in %v", spec.Name, time.Since(start))
	s := &subject{Guest: g, b: b, wire: wire{spec.Keep}}
	b.t.Cleanup(func() {
		// The test's context has ended by now.
		ctx, cancel := context.WithTimeout(context.Background(), budget)
		defer cancel()
		if err := errors.Join(s.Kill(ctx), s.Detach()); err != nil {
			b.t.Error(err)
		}
	})
	return s
}

// checkpoint holds everything that a restart needs.
type checkpoint struct {
	state   []byte
	ram     string // path of a copy of the RAM file
	console string // the program's output up to the checkpoint
}

// checkpoint takes a checkpoint of a stopped guest. It saves the devices first, because
// that may still change RAM.
func (b *rig) checkpoint(t *testing.T, g *subject) checkpoint {
	t.Helper()
	state, err := g.SaveDevices(b.ctx)
	if err != nil {
		t.Fatal(err)
	}
	ram := filepath.Join(b.dir, g.Name()+".copy")
	b.must(t, copyFile(ram, g.Memory()[0].Path, os.O_CREATE|os.O_EXCL))
	return checkpoint{state: state, ram: ram, console: g.console(t)}
}

// restart restores a checkpoint in a new machine and leaves the guest stopped.
func (b *rig) restart(t *testing.T, name string, cp checkpoint) *subject {
	t.Helper()
	g := b.launch(t, name, true)
	g.before = cp.console
	g.wantStatus(t, vmm.StatusIncoming)
	if err := g.Continue(b.ctx); !errors.Is(err, vmm.ErrIncoming) {
		t.Fatalf("continue a machine that is waiting for its state: %v, want ErrIncoming", err)
	}
	damaged := append([]byte(nil), cp.state...)
	damaged[len(damaged)/2] ^= 1
	if _, err := g.LoadDevices(b.ctx, damaged); !errors.Is(err, vmm.ErrCorrupt) {
		t.Fatalf("load a damaged state: %v, want ErrCorrupt", err)
	}
	g.wantStatus(t, vmm.StatusIncoming)
	b.must(t, copyFile(g.Memory()[0].Path, cp.ram, 0))
	start := time.Now()
	loaded, err := g.LoadDevices(b.ctx, cp.state)
	b.must(t, err)
	if len(loaded.Replaced)+len(loaded.Missing) > 0 {
		t.Errorf("a state that was just saved lacks memory blocks: %+v", loaded)
	}
	t.Logf("loaded %d bytes in %v", len(cp.state), time.Since(start))
	g.wantStatus(t, vmm.StatusPaused)
	if _, err := g.LoadDevices(b.ctx, cp.state); !errors.Is(err, vmm.ErrNotIncoming) {
		t.Fatalf("load a second state: %v, want ErrNotIncoming", err)
	}
	if own := g.console(t); own != cp.console {
		t.Fatalf("the guest wrote %q before Continue", own[len(cp.console):])
	}
	return g
}

func (g *subject) cont(t *testing.T) {
	t.Helper()
	g.b.must(t, g.Continue(g.b.ctx))
}

func (g *subject) stop(t *testing.T) {
	t.Helper()
	g.b.must(t, g.Stop(g.b.ctx))
}

// kill kills the machine twice and checks that its RAM file is gone.
func (g *subject) kill(t *testing.T) {
	t.Helper()
	ram := g.Memory()[0].Path
	g.b.must(t, g.Kill(g.b.ctx))
	select {
	case <-g.Exited():
	default:
		t.Fatal("Kill returned before the machine had ended")
	}
	g.b.must(t, g.Kill(g.b.ctx))
	g.wantStatus(t, vmm.StatusDead)
	if _, err := os.Stat(ram); !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("memory file after Kill: %v, want it gone", err)
	}
}

func (g *subject) wantStatus(t *testing.T, want vmm.Status) {
	t.Helper()
	got, err := g.Status(g.b.ctx)
	if err != nil {
		t.Fatal(err)
	}
	if got != want {
		t.Fatalf("guest is %s, want %s", got, want)
	}
}

// progress waits until the program has made some more steps. It fails the test if a step
// was lost or repeated since the program's start.
func (g *subject) progress(t *testing.T) {
	t.Helper()
	from := g.last(t)
	g.b.until(t, "the guest to make progress", func() (bool, error) { return g.last(t) >= from+settle, nil })
}

// last checks all steps of the program and returns the last one.
func (g *subject) last(t *testing.T) uint32 {
	t.Helper()
	n, err := CheckConsole(g.console(t), 1)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// console returns the program's output since its start, including that before a restart.
func (g *subject) console(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(g.Console)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		t.Fatal(err)
	}
	return g.before + string(text)
}

func (g *subject) counter(t *testing.T) Counter {
	t.Helper()
	c, err := ReadCounter(g.Memory()[0])
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func (g *subject) digest(t *testing.T) string {
	t.Helper()
	sum, err := digestFile(g.Memory()[0].Path)
	if err != nil {
		t.Fatal(err)
	}
	return string(sum[:])
}

// copyFile copies the file from to the file to, which it opens with the additional flags.
func copyFile(to, from string, flags int) (err error) {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_WRONLY|flags, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	_, err = io.Copy(out, in)
	return err
}
