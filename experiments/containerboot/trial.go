package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"fermata/coordinator/spec"
	"fermata/experiments/guests"
	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/internal/cpio"
	"fermata/protocol/wait"
)

const (
	cluster    = "boot"
	firstLine  = "echo first line $((6 * 7))"
	printed    = "first line 42"
	bootBudget = 10 * time.Minute
)

// trial has the arguments of "fermata up" for each arm.
type trial struct {
	*labrun.Lab
	note                      func(format string, args ...any)
	container, busybox, cloud []string
}

func (t *trial) do(ctx context.Context, args ...string) error {
	return t.Command(ctx, io.Discard, nil, args...)
}

// prepare fills the cache, and makes the peers.
func (t *trial) prepare(ctx context.Context, o options) error {
	kernel, err := containers.Provide(ctx, t.Fermata, o.guestDir)
	image, imageErr := containers.OpenMPI().Image(ctx, o.guestDir)
	if err := errors.Join(err, imageErr); err != nil {
		return err
	}
	t.Env, t.container = []string{kernel}, []string{"--container", image, "--", "sh", "-c", firstLine + "; exec sleep 1d"}
	if _, err := t.boot(ctx, t.container); err != nil {
		return err
	}
	c, err := t.Cluster(ctx, cluster)
	if err != nil {
		return err
	}
	s, err := spec.Stored(cluster, c.GetSpecYaml())
	if err := errors.Join(err, t.do(ctx, "down", cluster)); err != nil {
		return err
	}
	if err := t.makeBusyBox(s.Guests[0]); err != nil || o.cloudN == 0 {
		return err
	}
	disk, err := guests.CloudImage(ctx, o.guestDir)
	if err != nil {
		return err
	}
	data := filepath.Join(t.Dir, "user-data")
	t.cloud = []string{"--image", "cloud", "--user-data", data}
	return errors.Join(os.WriteFile(data, []byte("#!/bin/sh\n"+firstLine+" >/dev/ttyS0\n"), 0o600),
		t.do(ctx, "image", "add", "cloud", disk))
}

// makeBusyBox makes a guest like the container's that has nothing but a shell.
func (t *trial) makeBusyBox(like spec.Guest) error {
	program, err := os.ReadFile("/bin/busybox")
	var archive bytes.Buffer
	initrd, file := filepath.Join(t.Dir, "busybox.img"), filepath.Join(t.Dir, "busybox.yaml")
	t.busybox = []string{"-f", file}
	return errors.Join(err, cpio.Write(&archive, []cpio.Entry{
		{Name: "busybox", Mode: 0o755, Data: program},
		{Name: "init", Mode: 0o755, Data: []byte("#!/busybox sh\n" + firstLine + "; exec /busybox sleep 1d\n")},
	}), os.WriteFile(initrd, archive.Bytes(), 0o600), os.WriteFile(file, fmt.Appendf(nil,
		"{name: x, guests: [{name: g1, memory: %d, kernel: %q, cmdline: %q, initrd: %q}]}",
		like.MemoryBytes, like.Kernel, like.Cmdline, initrd), 0o600))
}

// boot returns the seconds until the first line, and leaves the guest running.
func (t *trial) boot(ctx context.Context, args []string) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, bootBudget)
	defer cancel()
	begun := time.Now()
	if err := t.do(ctx, append([]string{"up", cluster, "--wait=false"}, args...)...); err != nil {
		return 0, err
	}
	logs, _ := filepath.Glob(filepath.Join(t.Dir, "nodes/n1/state/guests/*/console.log")) // the pattern is valid
	if len(logs) != 1 {
		return 0, fmt.Errorf("the node has %d consoles: %w", len(logs), fs.ErrInvalid)
	}
	err := wait.Until(ctx, 10*time.Millisecond, func() (bool, error) {
		console, err := os.ReadFile(logs[0])
		return bytes.Contains(console, []byte(printed)), err
	})
	return time.Since(begun).Seconds(), err
}

func (t *trial) turn(ctx context.Context, r *row, withCloud, withReferences bool) error {
	down := func() error { return t.do(ctx, "down", cluster, "--delete-checkpoints") }
	peer, err := t.boot(ctx, t.busybox)
	if err := errors.Join(err, down()); err != nil {
		return err
	}
	own, err := t.boot(ctx, t.container)
	if err == nil && withReferences {
		err = t.countReferences(ctx, r)
	}
	if err := errors.Join(err, down()); err != nil {
		return err
	}
	t.note("BusyBox %.2f s, container %.2f s", peer, own)
	r.BusyBoxS, r.ContainerS = append(r.BusyBoxS, peer), append(r.ContainerS, own)
	r.ToBusyBox = append(r.ToBusyBox, own/peer)
	if !withCloud {
		return nil
	}
	peer, err = t.boot(ctx, t.cloud)
	r.CloudS, r.ToCloud = append(r.CloudS, peer), append(r.ToCloud, own/peer)
	return errors.Join(err, down())
}

// readAll prints the KiB of the page cache.
const readAll = `find / -xdev -type f -exec cat {} + >/dev/null &&
awk '/^(Cached|Buffers):/ { n += $2 } /^Shmem:/ { n -= $2 } END { print n }' /proc/meminfo`

func (t *trial) countReferences(ctx context.Context, r *row) error {
	var cachedKiB float64
	var taken struct {
		Referred float64 `json:"memory_on_disk_bytes"`
	}
	if err := t.do(ctx, "cluster", "wait", cluster); err != nil {
		return err
	}
	if err := t.Command(ctx, io.Discard, &cachedKiB, "exec", "root@"+cluster+"/g1", "--", readAll); err != nil {
		return err
	}
	err := t.Command(ctx, io.Discard, &taken, "checkpoint", cluster, "-o", "json")
	r.CachedMiB, r.Referred = append(r.CachedMiB, cachedKiB/1024), append(r.Referred, 100*taken.Referred/(cachedKiB*1024))
	return err
}
