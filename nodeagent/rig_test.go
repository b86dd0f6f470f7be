package nodeagent

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/internal/machinetest"
	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/watchdog"
	"fermata/protocol/api"
	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/disk"
	"fermata/vmm/vmmtest"
)

const (
	pageBytes = 4096
	// rigDiskBytes is the size of the disk of a rig's guest.
	rigDiskBytes = 8 << 20
	// givenAt is the address of the memory that the specification of a rig's guests excludes.
	givenAt = 0xc00000
)

// fakeMachine is a fake machine with hooks by which a test can make it fail. A hook may be nil.
type fakeMachine struct {
	*vmmtest.Fake
	dir string

	onStop, onContinue, onSave, onFlush func(context.Context) error
	memoryPath                          string // replaces the path of the memory file unless empty
	noSnapshots                         bool   // its disks can only be copied
	accel                               qemu.Accel
	onSnapshot                          func(vmm.DiskSnapshot) vmm.DiskSnapshot

	noRoom atomic.Bool // the disk is full: the guest's next write stops it
	stands atomic.Bool // a write to the full disk has stopped the guest
	failed atomic.Bool // the guest has vmm.StatusFailed
	resets atomic.Uint64

	tool    chan net.Conn // connections that DialTool returns, in this order
	console chan net.Conn // likewise for DialKeyboard
}

var _ guest.Machine = (*fakeMachine)(nil)

func (m *fakeMachine) PID() int                                             { return os.Getpid() }
func (m *fakeMachine) ConsolePath() string                                  { return filepath.Join(m.dir, "console.log") }
func (m *fakeMachine) WatchdogConnection(context.Context) (*os.File, error) { return nil, nil }
func (m *fakeMachine) DialConsole(context.Context) (net.Conn, error)        { return nil, vmm.ErrUnsupported }
func (m *fakeMachine) DialKeyboard(context.Context) (net.Conn, error)       { return <-m.console, nil }
func (m *fakeMachine) ExitReason() string                                   { return "it crashed" }
func (m *fakeMachine) Ending() vmm.Ending                                   { return vmm.Exited }
func (m *fakeMachine) Resets() vmm.Resets                                   { return vmm.Resets{Count: m.resets.Load()} }
func (m *fakeMachine) WasReset() <-chan struct{}                            { return nil }
func (m *fakeMachine) Disks() *disk.Disks                                   { return disk.New(disk.Config{}) }
func (m *fakeMachine) ReadySave(context.Context) error                      { return nil }

func (m *fakeMachine) Lend(context.Context, *os.File) (int, func() error, error) {
	return 0, nil, vmm.ErrUnsupported
}

func (m *fakeMachine) DialAgent(context.Context) (net.Conn, error) { return nil, vmm.ErrUnsupported }

func (m *fakeMachine) DialTool(ctx context.Context) (net.Conn, error) {
	select {
	case conn := <-m.tool:
		return conn, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (m *fakeMachine) LeaveServer(context.Context, string) (bool, error) {
	return false, vmm.ErrUnsupported
}

func (m *fakeMachine) TAPName(string) (string, error) { return "", vmm.ErrUnknownNIC }

func (m *fakeMachine) TAPFiles(string) ([]*os.File, error) { return nil, vmm.ErrUnknownNIC }

func (m *fakeMachine) State() qemu.State {
	return qemu.State{WatchdogPath: filepath.Join(m.dir, "guard.sock")}
}

// write simulates a write of the guest to its disk.
func (m *fakeMachine) write() {
	if m.noRoom.Load() {
		m.stands.Store(true)
	}
}

func (m *fakeMachine) DiskErrors(context.Context) ([]vmm.DiskError, error) {
	if !m.stands.Load() {
		return nil, nil
	}
	return []vmm.DiskError{{Disk: "root", NoSpace: true}}, nil
}

func (m *fakeMachine) Status(ctx context.Context) (vmm.Status, error) {
	if m.stands.Load() {
		return vmm.StatusIOError, nil
	}
	if m.failed.Load() {
		return vmm.StatusFailed, nil
	}
	return m.Fake.Status(ctx)
}

func (m *fakeMachine) Failure(context.Context) (string, error) {
	if m.failed.Load() {
		return "its kernel panicked", nil
	}
	return "", nil
}

// Trackable always fails: the machine is this process, which cannot trace itself.
func (m *fakeMachine) Trackable(context.Context) error { return vmm.ErrUntrackable }

func (m *fakeMachine) Fingerprint(context.Context) (qemu.Fingerprint, error) {
	return qemu.Fingerprint{Accel: m.accel}, nil
}

func (m *fakeMachine) Stop(ctx context.Context) error {
	if m.onStop != nil {
		if err := m.onStop(ctx); err != nil {
			return err
		}
	}
	if m.stands.Load() {
		return vmm.ErrIOError
	}
	return m.Fake.Stop(ctx)
}

func (m *fakeMachine) FlushDisks(ctx context.Context) error {
	if m.onFlush != nil {
		return m.onFlush(ctx)
	}
	return nil
}

func (m *fakeMachine) CanReloadDevices(context.Context, []byte) error { return vmm.ErrUnsupported }

func (m *fakeMachine) Abandon(context.Context) error { return vmm.ErrUnsupported }

func (m *fakeMachine) ReloadDevices(context.Context, []byte) error { return vmm.ErrUnsupported }

func (m *fakeMachine) EndFlushes(context.Context) error { return nil }

func (m *fakeMachine) DiskSizes(context.Context) (map[string]int64, error) {
	return map[string]int64{"data": rigDiskBytes}, nil
}

func (m *fakeMachine) Continue(ctx context.Context) error {
	if m.onContinue != nil {
		if err := m.onContinue(ctx); err != nil {
			return err
		}
	}
	if m.stands.Load() && m.noRoom.Load() {
		return vmm.ErrIOError
	}
	m.stands.Store(false)
	return m.Fake.Continue(ctx)
}

func (m *fakeMachine) SaveDevices(ctx context.Context) ([]byte, error) {
	if m.onSave != nil {
		if err := m.onSave(ctx); err != nil {
			return nil, err
		}
	}
	return m.Fake.SaveDevices(ctx)
}

func (m *fakeMachine) SnapshotDisk(ctx context.Context, disk string, scratch *os.File, limit int64) (vmm.DiskSnapshot, error) {
	if m.noSnapshots {
		return nil, fmt.Errorf("%w: it is too old", vmm.ErrUnsupported)
	}
	s, err := m.Fake.SnapshotDisk(ctx, disk, scratch, limit)
	if err == nil && m.onSnapshot != nil {
		s = m.onSnapshot(s)
	}
	return s, err
}

func (m *fakeMachine) Memory() []vmm.Memory {
	blocks := m.Fake.Memory()
	if m.memoryPath != "" {
		blocks[0].Path = m.memoryPath
	}
	return blocks
}

// rig is an agent with a real journal, repository, fabric and watchdog, and a released cluster c
// of fake machines.
type rig struct {
	t        *testing.T
	agent    *Agent
	cluster  *guest.Cluster
	machines []*fakeMachine
	fence    *api.Fence
	chatty   bool         // guests that answer a frame also broadcast one
	disk     *hangingDisk // the file system of the repository
}

func newRig(t *testing.T, guests int, changes ...func(*Config)) *rig {
	t.Helper()
	dir := machinetest.MemoryDir(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	cfg := Config{
		Name: "n1", StateDir: filepath.Join(dir, "state"), MemoryDir: filepath.Join(dir, "memory"),
		Repository: repository.Config{Dir: filepath.Join(dir, "repository")}, Listen: "127.0.0.1:1", FabricListen: "127.0.0.1:1",
		Plaintext: true, AllowedPaths: []string{"/"}, MemoryBytes: 1 << 30, CaptureBytes: 1 << 30, Logger: hclog.NewNullLogger(),
	}
	for _, change := range changes {
		change(&cfg)
	}
	_, err = repository.Create(t.Context(), cfg.Repository)
	must(err)
	disk := &hangingDisk{asked: make(chan struct{}, 1)}
	cfg.Repository.FS = disk
	a, err := New(cfg)
	must(err)
	var p parts
	p.journal, err = journal.Open(a.cfg.StateDir)
	must(err)
	inside, err := fabric.New(dataplane.FabricConfig(a.cfg.Name, a.incarnation, listener, nil, a.log))
	must(err)
	p.plane = dataplane.Inside{Fabric: inside}
	exe, err := os.Executable()
	must(err)
	p.watchdog, err = watchdog.Start([]string{exe, "watchdog"}, os.Stderr)
	must(err)
	a.assemble(p)
	a.storage.Open(t.Context(), make(chan struct{}))
	ctx, cancel := context.WithCancel(context.Background())
	ran := make(chan error, 1)
	go func() { ran <- inside.Run(ctx) }()

	b := &rig{t: t, agent: a, fence: &api.Fence{Token: 1, Store: 1}, disk: disk}
	b.cluster, err = a.host.Fence(t.Context(), "c", b.fence)
	must(err)
	c := b.cluster
	must(c.Update(func(rec *journal.Cluster) { rec.Epoch, rec.Released = 1, true }))
	must(a.wire.JoinCluster(c, 1))
	for i := range guests {
		name := fmt.Sprintf("g%d", i+1)
		m := &fakeMachine{dir: a.host.Dir("c", name), tool: make(chan net.Conn)}
		must(os.MkdirAll(m.dir, 0o700))
		base := filepath.Join(dir, "disk-of-"+name)
		must(os.WriteFile(base, bytes.Repeat([]byte("base"), rigDiskBytes/4), 0o600))
		m.Fake, err = vmmtest.NewFake(vmmtest.FakeConfig{
			Name: name, MemoryPath: filepath.Join(m.dir, "ram"), MemoryBytes: vmmtest.ProgramMemory, ConsolePath: m.ConsolePath(),
			Disks: []vmmtest.Disk{{Name: "data", Base: base}},
		})
		must(err)
		g := &guest.Guest{Cluster: "c", Spec: &api.GuestSpec{
			Name: name, MemoryBytes: vmmtest.ProgramMemory, GuestTool: true,
			Disks:          []*api.DiskSpec{{Name: "data", Path: base, Format: "raw"}},
			ExcludedMemory: []*api.MemoryRange{{Start: givenAt, Bytes: 2 * pageBytes}},
		}, Dir: m.dir, Machine: m, Epoch: 1}
		must(a.host.Journal.PutGuest(journal.Guest{Cluster: "c", Name: name, Created: true}))
		must(a.host.Hide(t.Context(), g, extent.Set{}, extent.Set{}))
		a.host.OpenTool(c, g)
		a.host.OpenHooks(g, false)
		c.Complete(g)
		a.host.Watch(c, g)
		b.machines = append(b.machines, m)
	}
	if guests > 0 {
		must(a.keeper.Release(t.Context(), &api.ReleaseGuestsRequest{Fence: b.fence, Cluster: "c"}))
		<-a.news // no goroutine registers this node and takes the value
	}
	must(a.rounds.Start(c, nil))
	t.Cleanup(func() {
		if err := c.EndRounds(context.Background()); err != nil {
			t.Error(err)
		}
		for _, g := range c.Guests() {
			must(g.Pages().Close())
			g.Unwatch()
			g.CloseTool()
		}
		for _, m := range b.machines {
			m.Crash()
		}
		cancel()
		for _, err := range []error{<-ran, p.watchdog.Close(), p.journal.Close()} {
			if err != nil {
				t.Error(err)
			}
		}
	})
	return b
}

func (b *rig) round(epoch uint64) *api.Round {
	return &api.Round{Fence: b.fence, Cluster: "c", Epoch: epoch}
}

// cut prepares a round, which must succeed, and returns the result of its cut.
func (b *rig) cut(epoch uint64, budget time.Duration) error {
	b.t.Helper()
	_, err := b.agent.PrepareRound(b.t.Context(), &api.PrepareRoundRequest{
		Round: b.round(epoch), Nodes: []string{"n1"}, PauseBudgetMs: uint64(budget.Milliseconds()),
	})
	if err != nil {
		b.t.Fatalf("prepare: %v", err)
	}
	_, err = b.agent.CutRound(b.t.Context(), &api.CutRoundRequest{Round: b.round(epoch)})
	return err
}

func (b *rig) finish(epoch uint64, committed bool) {
	b.t.Helper()
	if err := b.agent.FinishRound(b.t.Context(), &api.FinishRoundRequest{Round: b.round(epoch), Committed: committed}); err != nil {
		b.t.Fatalf("finish: %v", err)
	}
}

// checkpoint runs a complete round, which must succeed.
func (b *rig) checkpoint(epoch uint64) *api.NodeImage {
	b.t.Helper()
	if err := b.cut(epoch, stepBudget); err != nil {
		b.t.Fatalf("cut: %v", err)
	}
	image, err := b.persist(epoch)
	if err != nil {
		b.t.Fatalf("persist: %v", err)
	}
	b.finish(epoch, true)
	return image
}

func (b *rig) persist(epoch uint64) (image *api.NodeImage, err error) {
	err = b.agent.PersistRound(b.t.Context(), &api.PersistRoundRequest{Round: b.round(epoch)}, func(u *api.PersistRoundUpdate) error {
		image = u.Image
		return nil
	})
	return image, err
}

func (b *rig) await(what string, is func() bool) {
	b.t.Helper()
	waittest.Until(b.t, stepBudget, what, is)
}

func (b *rig) status(i int) vmm.Status {
	b.t.Helper()
	s, err := b.machines[i].Status(context.Background())
	if err != nil {
		b.t.Fatal(err)
	}
	return s
}

// allRun waits until every guest is running.
func (b *rig) allRun() {
	b.t.Helper()
	for i, m := range b.machines {
		b.await("guest "+m.Name()+" to run", func() bool { return b.status(i) == vmm.StatusRunning })
	}
}

// nothingCopied waits until the memory of all copies is free again.
func (b *rig) nothingCopied() {
	b.t.Helper()
	b.await("the memory of all copies to be free again", func() bool { return b.agent.rounds.Budget.Free() == b.agent.cfg.CaptureBytes })
}
