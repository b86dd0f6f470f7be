package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/peer"
	"fermata/experiments/result"
	"fermata/imageio/vfs/faultfs"
	"fermata/protocol/api"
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

// subject is a guest, and the ways to save it.
type subject struct {
	dir  string // with the socket of its shell
	arms []arm

	checkpoint step
	restart    step // may be nil
}

// measure fills the rows.
func (x *experiment) measure(ctx context.Context) error {
	x.note("booting")
	subjects, err := x.start(ctx)
	if err != nil {
		return err
	}
	for _, w := range x.workloads {
		x.note("%s: working", w.name)
		working, workCtx := errgroup.WithContext(ctx)
		for _, s := range subjects {
			working.Go(func() error {
				cache, err := work(workCtx, s.dir, w)
				for _, a := range s.arms {
					x.row(w, a).CacheMiB = cache
				}
				return err
			})
		}
		if err := working.Wait(); err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
		unix.Sync() // what the guests have written must not delay the first subject
		x.note("%s: checkpoints", w.name)
		if err := x.byTurns(ctx, w, subjects, func(s subject) step { return s.checkpoint }); err != nil {
			return err
		}
		x.note("%s: restarts", w.name)
		if err := x.byTurns(ctx, w, subjects, func(s subject) step { return s.restart }); err != nil {
			return err
		}
	}
	for _, s := range subjects { // the last restart has worked, too
		if _, err := work(ctx, s.dir, workload{command: "true"}); err != nil {
			return err
		}
	}
	return nil
}

// step adds one measurement to a row.
type step func(context.Context, *row) error

// byTurns repeats one step of all arms that have it.
func (x *experiment) byTurns(ctx context.Context, w workload, subjects []subject, stepOf func(subject) step) error {
	for range x.n {
		for _, s := range subjects {
			for _, a := range s.arms {
				if do := stepOf(s); do != nil {
					if err := do(ctx, x.row(w, a)); err != nil {
						return fmt.Errorf("%s to %s storage: %w", a.Method, a.Storage, err)
					}
				}
			}
		}
	}
	return nil
}

// start starts the storages and the subjects.
func (x *experiment) start(ctx context.Context) ([]subject, error) {
	backing := filepath.Join(x.dir, "backing")
	if err := errors.Join(os.Mkdir(backing, 0o700), os.Mkdir(x.on(local), 0o700), os.Mkdir(x.on(slow), 0o700)); err != nil {
		return nil, err
	}
	storage, err := faultfs.Mount(backing, x.on(slow))
	if err != nil {
		return nil, err
	}
	x.steps.Add(func(context.Context) error { return storage.Unmount() })
	storage.Slow(0, int64(x.rateMB)*1e6)
	if err := labrun.Build(ctx, x.binary()); err != nil {
		return nil, err
	}
	qemu, err := x.startQEMU(ctx)
	if err != nil {
		return nil, fmt.Errorf("plain QEMU: %w", err)
	}
	subjects := []subject{qemu}
	for _, a := range arms {
		if slices.Contains(qemu.arms, a) {
			continue
		}
		s, err := x.startFermata(ctx, a)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", a.Method, err)
		}
		subjects = append(subjects, s)
	}
	return subjects, nil
}

// on returns the directory of a storage.
func (x *experiment) on(storage string) string { return filepath.Join(x.dir, storage) }

func (x *experiment) binary() string { return filepath.Join(x.dir, "fermata") }

// startQEMU starts one guest for all of QEMU's methods.
func (x *experiment) startQEMU(ctx context.Context) (subject, error) {
	overlay := filepath.Join(x.dir, "overlay.qcow2")
	if out, err := exec.CommandContext(ctx, "qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", x.base, overlay).CombinedOutput(); err != nil {
		return subject{}, fmt.Errorf("create overlay: %w: %s", err, out)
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
		return subject{}, err
	}
	x.steps.Add(func(context.Context) error { return p.End() })
	s := subject{dir: x.dir, arms: []arm{{stopAndCopy, local}, {background, local}, {stopAndCopy, slow}}}
	s.checkpoint = func(ctx context.Context, r *row) error {
		take, image := p.StopAndCopy, filepath.Join(x.on(r.Storage), "image", "ram")
		if r.Method == background {
			take = p.BackgroundSnapshot
		}
		t, err := take(ctx, image)
		r.StoredMiB = append(r.StoredMiB, float64(t.StoredBytes)/mib)
		r.DurableS = append(r.DurableS, t.Durable.Seconds())
		return errors.Join(err, os.RemoveAll(filepath.Dir(image)))
	}
	return s, nil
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

// startFermata starts the guest of an arm in a lab of its own.
func (x *experiment) startFermata(ctx context.Context, a arm) (subject, error) {
	lab, err := labrun.NewScratchOf(ctx, x.scratch, name, 1, func(l *labrun.Lab) {
		l.Fermata = x.binary()
		l.Args = append(l.Args, "--repository", filepath.Join(x.on(a.Storage), a.Method),
			fmt.Sprintf("--no-references=%t", a.Method == noReferences))
	})
	if err != nil {
		return subject{}, err
	}
	x.steps.Add(func(context.Context) error { return lab.End() })
	if err := lab.Bring(ctx, name, x.specification()); err != nil {
		return subject{}, err
	}
	dirs, err := filepath.Glob(filepath.Join(lab.Dir, "nodes", "*", "state", "guests", "*"))
	if err != nil || len(dirs) != 1 {
		return subject{}, errors.Join(fmt.Errorf("found %d directories of guests, want one", len(dirs)), err)
	}
	s := subject{dir: dirs[0], arms: []arm{a}}
	s.checkpoint = func(ctx context.Context, r *row) error { return r.checkpoint(ctx, lab.Lab) }
	if a.Storage == local { // the other storage reads just as fast
		s.restart = func(ctx context.Context, r *row) error { return r.restart(ctx, lab.Lab) }
	}
	// This waits until the agent has read the base image, which it does once for all guests.
	return s, lab.Command(ctx, io.Discard, nil, "checkpoint", name)
}

// checkpoint measures a checkpoint in an empty repository.
func (r *row) checkpoint(ctx context.Context, lab *labrun.Lab) error {
	if err := lab.DeleteCheckpoints(ctx, name); err != nil {
		return err
	}
	req := &api.CheckpointRequest{Cluster: name, Mode: api.CaptureMode_CAPTURE_MODE_LIVE, Full: true}
	taken, err := lab.Checkpoint(ctx, req)
	if err != nil {
		return err
	}
	g := taken.GetGuests()[0]
	r.StoredMiB = append(r.StoredMiB, float64(taken.GetStoredBytes())/mib)
	r.DurableS = append(r.DurableS, labrun.MS(taken.GetDurableUs())/1e3)
	r.OverlayMiB = append(r.OverlayMiB, float64(g.GetDiskBytes())/mib)
	r.MemoryOnDiskMiB = append(r.MemoryOnDiskMiB, float64(g.GetMemoryOnDiskBytes())/mib)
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
