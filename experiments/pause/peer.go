package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"fermata/experiments/peer"
)

// emulator is one QEMU program.
type emulator struct {
	program string // name in PATH, or a path
	version string
}

// takeFunc takes one checkpoint of a peer's guest into the file image.
type takeFunc func(p *peer.Guest, ctx context.Context, image string) (peer.Taken, error)

// peerTrial boots a guest with the QEMU e, waits for its load, and takes n checkpoints of it.
func (x *experiment) peerTrial(ctx context.Context, method string, e emulator, g guest, ram peer.RAM, n int, take takeFunc) (_ []taken, err error) {
	dir, err := os.MkdirTemp(x.dir, "peer-")
	if err != nil {
		return nil, fmt.Errorf("create directory for a trial: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	p, err := peer.Start(ctx, peer.Config{
		Program: e.program, Dir: dir, MemoryMiB: int(g.memory / mib), RAM: ram, Kernel: g.kernel, Initrd: g.initrd, Cmdline: g.cmdline,
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, p.End()) }()
	s := site{guest: g, console: console{p.Console}, pids: []int{p.PID()}}
	if err := s.console.awaitLoad(ctx, warmUp); err != nil {
		return nil, err
	}
	image := filepath.Join(dir, "image", "ram")
	all, err := s.measure(ctx, n,
		func(context.Context) error { return os.RemoveAll(filepath.Dir(image)) },
		func(ctx context.Context) (taken, error) {
			t, err := take(p, ctx, image)
			return taken{
				method: method, qemu: e.version, pause: t.Pause, pauseFrom: t.PauseFrom,
				durable: t.Durable, nonZeroBytes: t.NonZeroBytes, storedBytes: t.StoredBytes,
			}, err
		})
	if err != nil {
		return nil, err
	}
	if err := s.console.awaitLoad(ctx, time.Second); err != nil {
		return nil, fmt.Errorf("watch the guest after its checkpoints: %w", err)
	}
	return all, nil
}
