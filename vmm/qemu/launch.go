package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"fermata/internal/tether"
	"fermata/vmm"
	"fermata/vmm/process"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qemu/probe"
	"fermata/vmm/qmp"
	"fermata/vmm/undo"
)

// undoTime limits the clean-up after a failed launch, which takes a SIGKILL and a
// few unlinks. A process that survives for longer hangs in the kernel.
const undoTime = 10 * time.Second

// Launch starts QEMU for a guest and returns when its monitor answers. The
// guest does not run before Continue; with Config.Incoming, the machine waits
// for LoadDevices first.
//
// QEMU outlives the caller, unless that tethers its children. After a restart, the caller finds it with Attach.
//
// On error: Launch leaves no process, RAM file or socket behind. It also removes
// the directory that it created, unless other files are in it.
func Launch(ctx context.Context, cfg Config) (*Machine, error) {
	m, err := launch(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("launch guest %s: %w", cfg.Name, err)
	}
	m.monitor.Resets().Begin(cfg.resetsPath())
	return m, nil
}

func launch(ctx context.Context, cfg Config) (_ *Machine, err error) {
	cfg = cfg.withDefaults()
	if err := errors.Join(cfg.Validate(), cfg.validateFiles()); err != nil {
		return nil, err
	}
	info, err := cfg.prepare(ctx)
	if err != nil {
		return nil, err
	}
	var steps undo.Stack
	defer func() {
		if err != nil {
			err = errors.Join(err, steps.Run(ctx, undoTime))
		}
	}()
	if err := cfg.claimDir(&steps); err != nil {
		return nil, err
	}
	if err := createRAM(cfg); err != nil {
		return nil, err
	}
	steps.Add(func(context.Context) error { return removeFiles(cfg.blockPaths()...) })
	closeVhost := cfg.openVhost(vhostDevice)
	fingerprinted := fingerprintAside(cfg, info)
	proc, startErr := cfg.start(info.Version, &steps)
	d, err := fingerprinted()
	if err := errors.Join(startErr, err, closeVhost()); err != nil {
		return nil, err
	}
	state, err := newState(cfg, d, proc.PID())
	if errors.Is(err, vmm.ErrGone) { // QEMU has exited at once, and its log says why
		return nil, monitor.New(proc, cfg.qmpPath(), cfg.logPath()).Explain(ctx, err)
	}
	if err != nil {
		return nil, err
	}
	steps.Add(func(context.Context) error { return removeFiles(cfg.statePath(), cfg.statePath()+".tmp") })
	if err := state.write(); err != nil {
		return nil, err
	}
	m := newMachine(state, proc, monitor.New(proc, state.QMPPath, state.LogPath))
	steps.Add(func(context.Context) error { return m.monitor.Close() })
	if err := m.greet(ctx); err != nil {
		return nil, err
	}
	if err := state.takeBackRAM(); err != nil {
		return nil, err
	}
	if info.Untraceable != "" && !cfg.AnonymousRAM {
		return m, m.cards.keep(cfg.NICs)
	}
	if !cfg.AnonymousRAM {
		return m, nil
	}
	if state, err = m.withAnonymousRAM(ctx); err != nil {
		return nil, err
	}
	if err := state.write(); err != nil {
		return nil, err
	}
	return newMachine(state, proc, m.monitor), nil
}

// prepare fills in the defaults that depend on the host, and checks that the
// binary supports c.
func (c *Config) prepare(ctx context.Context) (probe.Info, error) {
	info, err := probe.Binary(ctx, c.Binary, c.Info)
	if err != nil {
		return probe.Info{}, err
	}
	c.Binary, c.Info, c.MarksOutages = info.Binary, nil, info.MarksOutages
	c.Accel, _ = resolveAccel(c.Accel)
	if c.Accel == KVM {
		if err := c.Confine.checkKVM(); err != nil {
			return probe.Info{}, err
		}
	}
	if c.Save == SaveAuto {
		c.Save = SaveMigrate
		if info.CanXenSave() {
			c.Save = SaveXen
		}
	}
	if err := errors.Join(c.supportedBy(info), c.checkPhysBits()); err != nil {
		return info, err
	}
	return info, c.hideFeatures(ctx, info)
}

// supportedBy reports everything that c requires and the binary lacks. QEMU itself would only
// log the first such problem and exit.
func (c Config) supportedBy(i probe.Info) error {
	var p problems
	p.unless(slices.Contains(i.MachineTypes, c.Machine), "machine type %s: QEMU %s does not know it", c.Machine, i.Version)
	model, _, _ := strings.Cut(c.CPU, ",")
	p.unless(slices.Contains(i.CPUModels, model), "cpu model %s: QEMU %s does not know it", model, i.Version)
	p.unless(i.HasDgram || len(c.NICs) == 0, "network cards: QEMU %s lacks -netdev dgram; use QEMU 7.2 or newer", i.Version)
	p.unless(i.HasXenSave || c.Save != SaveXen, "save method xen: QEMU %s lacks xen-save-devices-state", i.Version)
	p.unless(c.Save != SaveMigrate || !c.AnonymousRAM, "anonymous memory: a migration cannot leave it out; use shared memory")
	p.unless(i.HasSandbox || !c.Confine.Sandbox, "sandbox: QEMU %s was built without seccomp", i.Version)
	if err := p.join(); err != nil {
		return fmt.Errorf("%s: %w: %w", i.Binary, vmm.ErrUnsupported, err)
	}
	return nil
}

// claimDir creates the machine's directory, or takes it over from a machine that
// has ended.
func (c Config) claimDir(steps *undo.Stack) error {
	if err := os.Mkdir(c.Dir, 0o700); err == nil {
		steps.Add(func(context.Context) error {
			os.Remove(c.Dir) // fails if somebody has put other files into it, which is fine
			return nil
		})
		return nil
	} else if !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("create machine directory: %w", err)
	}
	prior, err := ReadState(c.Dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return prior.Clean()
}

// fingerprintAside hashes the kernel and the initrd while QEMU starts. The caller must
// call the returned function, which waits for the result.
func fingerprintAside(c Config, info probe.Info) func() (Fingerprint, error) {
	type result struct {
		d   Fingerprint
		err error
	}
	done := make(chan result, 1)
	go func() {
		d, err := c.Fingerprint(info)
		done <- result{d, err}
	}()
	return func() (Fingerprint, error) {
		r := <-done
		return r.d, r.err
	}
}

// start runs QEMU with its files at the descriptor numbers that the arguments use.
func (c Config) start(version qmp.Version, steps *undo.Stack) (*process.Process, error) {
	var files []*os.File
	defer func() {
		for _, f := range files { // QEMU has its own descriptors
			f.Close()
		}
	}()
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	files = append(files, null)
	log, err := os.OpenFile(c.logPath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	files = append(files, log)
	steps.Add(func(context.Context) error { return removeLogs(c) })
	sockets := []string{c.qmpPath(), c.watchdogPath(), c.consoleSocketPath()}
	for _, p := range c.ports() {
		sockets = append(sockets, p.path)
	}
	for _, path := range sockets {
		f, err := qmp.ListenFile(path)
		if err != nil {
			return nil, err
		}
		steps.Add(func(context.Context) error { return removeFiles(path) })
		files = append(files, f)
	}
	order := []*os.File{files[4], log, log, files[2], files[3]} // consoleFD, qmpFD, watchdogFD
	for _, n := range c.NICs {
		keep := n.Keep
		if keep == nil {
			keep = null
		}
		order = append(order, n.File, keep) // guestFD, keepFD
	}
	order = append(order, c.furtherFiles(null)...) // furtherFD
	order = append(order, files[5:]...)            // portFD
	layers, opened, err := c.openLayers()
	files = append(files, opened...)
	if err != nil {
		return nil, err
	}
	order = append(order, layers...) // firstLayerFD
	inherited, err := c.openInherited()
	files = append(files, inherited...)
	if err != nil {
		return nil, err
	}
	order = append(order, inherited...) // inheritedFD
	blocks, err := c.openFurtherBlocks()
	files = append(files, blocks...)
	if err != nil {
		return nil, err
	}
	order = append(order, blocks...) // inheritedBlock
	flashes, err := c.openFlashes()
	files = append(files, flashes...)
	if err != nil {
		return nil, err
	}
	order = append(order, flashes...)
	cues, err := c.listenForCues(steps)
	files = append(files, cues...)
	if err != nil {
		return nil, err
	}
	order = append(order, cues...)
	proc, err := c.startProcess(c.arguments(version), order, steps)
	if err != nil {
		return nil, err
	}
	steps.Add(func(ctx context.Context) error { return errors.Join(proc.Kill(ctx), proc.Release()) })
	return proc, nil
}

// startProcess runs QEMU with the restrictions of c.Confine.
func (c Config) startProcess(args []string, order []*os.File, steps *undo.Stack) (*process.Process, error) {
	attr, cgroup, err := c.Confine.attributes()
	if err != nil {
		return nil, err
	}
	steps.Add(func(context.Context) error { return c.Confine.removeCgroup() })
	if cgroup != nil {
		defer cgroup.Close()
	}
	var proc *process.Process
	err = tether.Start(attr, func() (_ int, err error) {
		defer c.Confine.blockWarnings()()
		if proc, err = process.Start(c.Binary, args, order, attr); err != nil {
			return 0, err
		}
		return proc.PID(), nil
	})
	return proc, err
}

// removeLogs removes the logs after a failed launch. QEMU's messages are in the error.
func removeLogs(c Config) error {
	return removeFiles(c.logPath(), c.consolePath())
}

// greet makes the first connection to the monitor and checks that the machine is in
// the state in which it should start.
func (m *Machine) greet(ctx context.Context) error {
	status, err := m.Status(ctx)
	if err != nil {
		return err
	}
	want := vmm.StatusPaused
	if m.state.Config.Incoming {
		want = vmm.StatusIncoming
	}
	switch status {
	case want:
		return nil
	case vmm.StatusDead:
		return m.monitor.Gone()
	default:
		return fmt.Errorf("guest is %s after its launch, but should be %s", status, want)
	}
}
