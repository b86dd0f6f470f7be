package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"fermata/protocol/api"
	"fermata/vmm/qemu"
)

func measureEager(ctx context.Context, o options, doc *document) error {
	s, app := newStorage(series{doc, "eager", 1024})
	for _, kind := range []qemu.MemoryKind{qemu.MemoryAnonymous, qemu.MemoryShared} {
		arm := fmt.Sprintf("%s, %s", armEager, kind)
		prepare := func(x rig) (string, error) {
			s.note("eager: filling the %s memory of a guest", kind)
			return x.prepare(ctx, name, s.mib, app, nil)
		}
		err := withNodes(ctx, o, prepare, func(nodes []*node) error {
			s.note("eager: restarting")
			var round []step
			for _, n := range nodes {
				round = append(round, cache(filepath.Join(n.Dir, "repository")), s.recycle,
					s.timed(arm+n.suffix, n.back(name, 1, api.WayEager, "restart", name, "--eager")),
					n.do("cluster", "stop", name))
			}
			return inOrder(ctx, slices.Repeat(round, o.n)...)
		}, "--guest-memory", string(kind))
		if err != nil {
			return err
		}
		if o.other != "" {
			s.atMost(arm+", over the other binary", 0.75, s.median(arm)/s.median(arm+otherBinary))
		}
	}
	return nil
}

// cache reads all files below a directory into the page cache, from which a virtual machine may drop them soon.
func cache(dir string) step {
	return eachFile(dir, func(f *os.File) error {
		_, err := io.Copy(io.Discard, f)
		return err
	})
}
