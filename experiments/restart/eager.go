package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"

	"fermata/protocol/api"
	"fermata/vmm/qemu"
)

// measureEager restarts one checkpoint with each binary and each kind of memory. The other binary takes it, because
// that may be the older one.
func measureEager(ctx context.Context, o options, doc *document) error {
	s, app := newStorage(series{doc, "eager", 1024})
	binaries := map[string]string{"": o.fermata}
	if o.other != "" {
		binaries[otherBinary], o.fermata = o.other, o.other
	}
	return withRig(ctx, o, func(first rig) error {
		s.note("eager: filling the memory of a guest")
		if _, err := first.prepare(ctx, name, s.mib, app, nil); err != nil {
			return err
		}
		for _, kind := range []qemu.MemoryKind{qemu.MemoryAnonymous, qemu.MemoryShared} {
			s.note("eager: restarting with %s memory", kind)
			arm := fmt.Sprintf("%s, %s", armEager, kind)
			var round []step
			measure := func() (err error) {
				for i := 0; i < o.n && err == nil; i++ {
					err = inOrder(ctx, round...)
				}
				return err
			}
			for suffix, binary := range binaries { // each starts its lab around the measurement
				inner := measure
				measure = func() error {
					o.fermata = binary
					return first.withTwin(ctx, o, kind, func(x rig) error {
						round = append(round, cache(filepath.Join(first.Dir, "repository")), s.recycle,
							s.timed(arm+suffix, x.back(name, 1, api.WayEager, "restart", name, "--eager")),
							x.do("cluster", "stop", name))
						return inner()
					})
				}
			}
			if err := measure(); err != nil {
				return err
			}
			if o.other != "" {
				s.atMost(arm+", over the other binary", 0.75, s.median(arm)/s.median(arm+otherBinary))
			}
		}
		return nil
	})
}

// withTwin calls use with a new lab whose repository has hard links to the files of x's.
func (x rig) withTwin(ctx context.Context, o options, kind qemu.MemoryKind, use func(rig) error) error {
	dir, err := os.MkdirTemp(x.Dir, "twin")
	if err != nil {
		return err
	}
	link := exec.CommandContext(ctx, "cp", "-alT", filepath.Join(x.Dir, "repository"), dir)
	if out, err := link.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return withRig(ctx, o, use, "--repository", dir, "--guest-memory", string(kind))
}

// cache reads all files below a directory into the page cache, from which a virtual machine may drop them soon.
func cache(dir string) step {
	return eachFile(dir, func(f *os.File) error {
		_, err := io.Copy(io.Discard, f)
		return err
	})
}
