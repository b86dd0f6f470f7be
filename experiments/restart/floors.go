package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/api"
	"fermata/vmm/qemu"
)

// Suffixes of arms.
const (
	otherBinary = ", other binary"
	allStages   = ", sum of the stages"
)

// withNodes calls use with a lab for the binary that is measured, and with one for -other, if that is set. Each has a
// stopped cluster with one checkpoint. args are those of withRig.
func withNodes(
	ctx context.Context, o options, prepare func(rig) (string, error), use func([]*node) error, args ...string,
) error {
	with := func(o options, suffix string, use func(*node) error) error {
		return withRig(ctx, o, func(x rig) error {
			checkpoint, err := prepare(x)
			if err != nil {
				return err
			}
			return use(&node{x, suffix, checkpoint})
		}, args...)
	}
	return with(o, "", func(ours *node) error {
		if o.fermata = o.other; o.other == "" {
			return use([]*node{ours})
		}
		return with(o, otherBinary, func(other *node) error { return use([]*node{ours, other}) })
	})
}

func measureFloors(ctx context.Context, o options, doc *document) error {
	s, app := newStorage(series{doc, "floors", o.sizesMiB[0]})
	prepare := func(x rig) (string, error) {
		s.note("floors: filling the memory of a guest")
		return x.prepare(ctx, name, s.mib, app, nil)
	}
	err := withNodes(ctx, o, prepare, func(nodes []*node) error {
		for i := range o.n {
			s.note("floors: round %d of %d", i+1, o.n)
			for _, n := range nodes {
				steps := []step{
					evict(filepath.Join(n.Dir, "repository")), s.recycle,
					s.costed(n, armEager, n.back(name, 1, api.WayEager, "restart", name, "--eager")),
					n.empty, s.recycle, s.costed(n, armFirst, s.first(n)),
				}
				if n.suffix == "" {
					steps = append(steps, s.stages(n))
				}
				if err := inOrder(ctx, append(steps, n.do("cluster", "stop", name), pause(settle))...); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, arm := range []string{armFirst, armEager} {
		s.atMost(arm+processor+", over the sum of the stages", 1.3, s.median(arm+processor)/s.median(arm+allStages))
	}
	return nil
}

// recycle uses and frees more memory than the guest has. A hypervisor below this machine takes back pages that have
// been free for seconds, and charges for their next use. A physical node does not.
func (s storage) recycle(context.Context) error {
	const extraMiB = 256
	const rw, private = unix.PROT_READ | unix.PROT_WRITE, unix.MAP_PRIVATE | unix.MAP_ANONYMOUS
	memory, err := unix.Mmap(-1, 0, (s.mib+extraMiB)<<20, rw, private)
	if err != nil {
		return err
	}
	_ = unix.Madvise(memory, unix.MADV_HUGEPAGE) // only faster
	return errors.Join(unix.Madvise(memory, unix.MADV_POPULATE_WRITE), unix.Munmap(memory))
}

// stages takes the memory of the running guest through the stages of a checkpoint and of a restart.
func (s storage) stages(n *node) step {
	return func(ctx context.Context) error {
		state, err := qemu.ReadState(n.guestDirOf(name, 1))
		if err != nil {
			return err
		}
		all, err := newLanes(n.Dir, n.MemoryDir())
		if err != nil {
			return fmt.Errorf("-dir must allow direct I/O: %w", err)
		}
		defer all.close()
		var stored map[string]time.Duration
		err = withFile(state.MemoryPath, func(guest *os.File) (err error) {
			stored, err = all.store(ctx, guest)
			return err
		})
		if err := errors.Join(err, s.recycle(ctx)); err != nil {
			return err
		}
		loaded, err := all.load(ctx)
		s.addStages(armFirst, storingStages, stored)
		s.addStages(armEager, loadingStages, loaded)
		return err
	}
}

func (s storage) addStages(arm string, stages []string, spent map[string]time.Duration) {
	var sum time.Duration
	for _, stage := range stages {
		s.perGiB(arm+": "+stage, spent[stage])
		sum += spent[stage]
	}
	s.perGiB(arm+allStages, sum)
}
