package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/peer"
	"fermata/experiments/result"
)

const (
	mib = 1 << 20
	// workBudget limits a workload, and the boot before it.
	workBudget = 10 * time.Minute
)

func cmdline() string { return guests.DiskGuest{Root: "/dev/vda"}.Cmdline() }

// work runs a workload in the guest whose files are in dir, and returns the size of its page cache.
func work(ctx context.Context, dir string, w workload) (cacheMiB float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, workBudget)
	defer cancel()
	shell, err := guests.DialShell(ctx, dir)
	if err != nil {
		return 0, err
	}
	defer shell.Close()
	if _, err := shell.Run(ctx, w.command+" && sync"); err != nil {
		return 0, err
	}
	out, err := shell.Run(ctx, `awk '/^(Cached|Buffers):/ { kib += $2 } END { print int(kib / 1024) }' /proc/meminfo`)
	if err != nil {
		return 0, err
	}
	return strconv.ParseFloat(out, 64)
}

// measureQEMU measures both of QEMU's methods on one guest.
func (x *experiment) measureQEMU(ctx context.Context) (err error) {
	overlay := filepath.Join(x.dir, "overlay.qcow2")
	if out, err := exec.CommandContext(ctx, "qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", x.base, overlay).CombinedOutput(); err != nil {
		return fmt.Errorf("create overlay: %w: %s", err, out)
	}
	kernel, initrd := guests.DiskImageFiles(x.guestDir)
	p, err := peer.Start(ctx, peer.Config{
		Program: result.QEMU, Dir: x.dir, MemoryMiB: x.memoryMiB, RAM: peer.AnonymousRAM, Kernel: kernel, Initrd: initrd, Cmdline: cmdline(),
		Devices: []string{
			"-smp", "1,maxcpus=2", // as Fermata's guests have, so that no virtio kick is lost
			"-drive", "if=virtio,format=qcow2,file=" + overlay,
			"-chardev", "socket,id=shell,server=on,wait=off,path=" + filepath.Join(x.dir, "agent.sock"),
			"-device", "virtio-serial-pci", "-device", "virtserialport,chardev=shell,name=org.qemu.guest_agent.0",
		},
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.End()) }()
	image := filepath.Join(x.dir, "image", "ram")
	takes := map[string]func(context.Context, string) (peer.Taken, error){stopAndCopy: p.StopAndCopy, background: p.BackgroundSnapshot}
	for _, w := range x.workloads {
		x.note("plain QEMU: %s", w.name)
		cache, err := work(ctx, x.dir, w)
		if err != nil {
			return err
		}
		for i := range 2 * x.n {
			r := x.row(w, []string{stopAndCopy, background}[i%2])
			t, err := takes[r.Method](ctx, image)
			if err := errors.Join(err, os.RemoveAll(filepath.Dir(image))); err != nil {
				return fmt.Errorf("%s: %w", r.Method, err)
			}
			r.CacheMiB = cache
			r.StoredMiB = append(r.StoredMiB, float64(t.StoredBytes)/mib)
			r.DurableS = append(r.DurableS, t.Durable.Seconds())
		}
	}
	return nil
}

func (x *experiment) specification() string {
	kernel, initrd := guests.DiskImageFiles(x.guestDir)
	return fmt.Sprintf(`name: %s
guests:
  - name: g1
    accel: %s
    machine: %s
    cpu: %s
    memory: %dMiB
    kernel: %s
    initrd: %s
    cmdline: %q
    guest_agent: true
    disks:
      - {name: root, path: %q, format: raw}
`, name, peer.Accel, peer.Machine, peer.CPU, x.memoryMiB, kernel, initrd, cmdline(), x.base)
}

// measureFermata measures one method in a lab of its own.
func (x *experiment) measureFermata(ctx context.Context, method string) (err error) {
	lab, err := labrun.NewScratchOf(ctx, x.scratch, name, 1, func(l *labrun.Lab) {
		l.Args = append(l.Args, fmt.Sprintf("--no-references=%t", method == noReferences))
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	if err := lab.Bring(ctx, name, x.specification()); err != nil {
		return err
	}
	dirs, err := filepath.Glob(filepath.Join(lab.Dir, "nodes", "*", "state", "guests", "*"))
	if err != nil || len(dirs) != 1 {
		return errors.Join(fmt.Errorf("found %d directories of guests, want one", len(dirs)), err)
	}
	// This waits until the agent has read the base image, which it does once for all guests.
	if _, err := work(ctx, dirs[0], workload{command: "true"}); err != nil {
		return err
	}
	if err := lab.Command(ctx, io.Discard, nil, "checkpoint", name); err != nil {
		return err
	}
	for _, w := range x.workloads {
		x.note("%s: %s", method, w.name)
		r := x.row(w, method)
		if r.CacheMiB, err = work(ctx, dirs[0], w); err != nil {
			return err
		}
		for _, step := range []func(context.Context, *labrun.Lab) error{r.checkpoint, r.restart} {
			for range x.n {
				if err := step(ctx, lab.Lab); err != nil {
					return err
				}
			}
		}
	}
	_, err = work(ctx, dirs[0], workload{command: "true"}) // the last restart has worked, too
	return err
}

// checkpoint measures a checkpoint in an empty repository.
func (r *row) checkpoint(ctx context.Context, lab *labrun.Lab) error {
	if err := lab.DeleteCheckpoints(ctx, name); err != nil {
		return err
	}
	var taken struct {
		Stored  float64 `json:"stored_bytes"`
		Durable float64 `json:"durable_ms"`
		Guests  [1]struct {
			Disk   float64 `json:"disk_bytes"`
			OnDisk float64 `json:"memory_on_disk_bytes"`
		} `json:"guests"`
	}
	if err := lab.Command(ctx, io.Discard, &taken, "checkpoint", name, "--mode", "live", "--full", "-o", "json"); err != nil {
		return err
	}
	r.StoredMiB = append(r.StoredMiB, taken.Stored/mib)
	r.DurableS = append(r.DurableS, taken.Durable/1e3)
	r.OverlayMiB = append(r.OverlayMiB, taken.Guests[0].Disk/mib)
	r.MemoryOnDiskMiB = append(r.MemoryOnDiskMiB, taken.Guests[0].OnDisk/mib)
	return nil
}

// restart measures a restart from the last checkpoint.
func (r *row) restart(ctx context.Context, lab *labrun.Lab) error {
	if err := lab.Command(ctx, io.Discard, nil, "cluster", "stop", name); err != nil {
		return err
	}
	begun := time.Now()
	err := lab.Command(ctx, io.Discard, nil, "restart", name)
	r.RestartS = append(r.RestartS, time.Since(begun).Seconds())
	return err
}
