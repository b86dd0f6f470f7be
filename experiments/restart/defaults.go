package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"fermata/experiments/peer"
	"fermata/experiments/result"
	"fermata/protocol/api"
	"fermata/protocol/wait"
	"fermata/vmm/descriptor"
	"fermata/vmm/qemu"
	"fermata/vmm/uffd"
)

// The arms of the part defaults.
const (
	armDefault = "restart"
	armUnknown = "restart, first on its node"
	armJoined  = "restart, until memory is on huge pages"
)

// leastHuge is the share of its memory with which a guest counts as being on huge pages.
const leastHuge = 0.95

func measureDefaults(ctx context.Context, o options, doc *document) error {
	for _, mib := range o.sizesMiB {
		s := series{doc, "defaults", mib}
		err := withRig(ctx, o, func(x rig) error { return x.measureDefault(ctx, o, s) },
			"--guest-memory", string(qemu.MemoryAnonymous))
		if err != nil {
			return fmt.Errorf("%d MiB: %w", mib, err)
		}
		for _, arm := range []string{armDefault, armUnknown} {
			s.atMost(arm+", over a bare QEMU", 2, s.median(arm)/s.median(armBare))
		}
	}
	return nil
}

func (x rig) measureDefault(ctx context.Context, o options, s series) (err error) {
	s.note("defaults, %d MiB: filling the memory of the guests", s.mib)
	app := filled(1, s.mib)
	p := newPeers(x, filepath.Join(x.Dir, "peer"), s.mib, app, "")
	defer func() { err = errors.Join(err, os.RemoveAll(p.ram)) }()
	if _, err := x.prepare(ctx, name, s.mib, app, func() error { return p.prepareBare(ctx) }); err != nil {
		return err
	}
	s.note("defaults, %d MiB: restarting", s.mib)
	stop := func(ctx context.Context) error { return inOrder(ctx, x.do("cluster", "stop", name), pause(settle)) }
	steps := []step{cache(filepath.Join(x.Dir, "repository")), s.timed(armJoined, func(ctx context.Context) error {
		return inOrder(ctx, s.timed(armResident, x.back(name, 1, api.WayLazy, "restart", name)), x.awaitHugePages)
	}), stop}
	// The node now has a list of the memory that the guest needs first, and the guest's boot files.
	state := filepath.Dir(x.guestsDir())
	lists, copied := filepath.Join(state, "touched"), filepath.Join(x.Dir, "touched")
	forget := func(context.Context) error {
		return errors.Join(os.RemoveAll(lists), os.RemoveAll(filepath.Join(state, "boot-files")))
	}
	replace := func(dir, by string) step {
		return func(context.Context) error { return errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(by))) }
	}
	steps = append(steps, replace(copied, lists))
	for range o.n {
		steps = append(steps, p.bare(s), x.firstLine(s, armDefault), stop,
			forget, x.firstLine(s, armUnknown), stop, replace(lists, copied))
	}
	return inOrder(ctx, steps...)
}

// prepareBare is prepare for bare alone.
func (p peers) prepareBare(ctx context.Context) error {
	if err := os.MkdirAll(p.dir, 0o700); err != nil {
		return err
	}
	return p.over(peer.SharedRAM).with(ctx, result.QEMU, nil, func(g *peer.Guest) error {
		if err := awaitLine(ctx, g.Console); err != nil {
			return err
		}
		return g.SaveDevices(ctx, p.devices())
	})
}

// firstLine times a restart without flags until the guest reports. It then interrupts the command, which would wait
// for all memory.
func (x rig) firstLine(s series, arm string) step {
	return func(ctx context.Context) error {
		ctx, interrupt := context.WithCancelCause(ctx)
		begun, ended := time.Now(), make(chan struct{})
		defer func() { interrupt(nil); <-ended }()
		go func() {
			defer close(ended)
			if err := x.fermata(ctx, "restart", name); err != nil {
				interrupt(err)
			}
		}()
		err := x.awaitLines(ctx, name, 1)
		s.since(arm, begun)
		return errors.Join(err, pause(settle/2)(ctx)) // the coordinator may still be recording the restart
	}
}

// awaitHugePages returns when leastHuge of the memory that the guest uses is on huge pages.
func (x rig) awaitHugePages(ctx context.Context) error {
	state, err := qemu.ReadState(x.guestDirOf(name, 1))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, lineBudget, errors.New("the guest's memory has stayed on small pages"))
	defer cancel()
	ram := state.AnonymousMemory[0]
	return withFile(ram.Path, func(f *os.File) error {
		return wait.Until(ctx, 200*time.Millisecond, func() (bool, error) {
			huge, err := uffd.HugeBytes(state.PID, uffd.Range{Addr: ram.Addr, Len: ram.Size})
			if err != nil {
				return false, err
			}
			used, err := descriptor.Data(f, ram.Offset, int64(ram.Size))
			return float64(huge) >= leastHuge*float64(used.Bytes()), err
		})
	})
}
