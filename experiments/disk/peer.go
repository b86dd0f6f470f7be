package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/wait"
	"fermata/vmm/qemu"
	"fermata/vmm/qmp"
)

// peer is a guest that QEMU's own commands save. Fermata's driver starts it, so it has the same machine.
type peer struct {
	labrun.DiskGuest
	machine *qemu.Machine
	monitor *qmp.Client
}

// withQEMU measures a cell without a lab.
func (x *experiment) withQEMU(ctx context.Context, c cell) (err error) {
	var p peer
	if p.Dir, err = os.MkdirTemp(x.dir, "peer-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(p.Dir)) }()
	config := qemu.Config{
		Name: name, Accel: qemu.TCG, Machine: "pc-q35-7.2", CPU: "qemu64", MemoryBytes: guests.MinMemoryMiB * mib, VCPUs: 1,
		Cmdline: guests.DiskGuest{}.Cmdline(), GuestAgent: true, Dir: p.Dir,
	}
	config.Kernel, config.Initrd = guests.DiskImageFiles(x.guestDir)
	if config.MemoryDir, err = os.MkdirTemp("/dev/shm", "fermata-disk-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(config.MemoryDir)) }()
	for _, disk := range c.diskNames() {
		if err := createImage(ctx, p.Overlay(disk), c.diskMiB()); err != nil {
			return err
		}
		config.Disks = append(config.Disks, qemu.Disk{Name: disk, Path: p.Overlay(disk), Format: qemu.QCOW2})
	}
	if p.machine, err = qemu.Launch(ctx, config); err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()
		err = errors.Join(err, p.machine.Kill(ctx), p.machine.Detach())
	}()
	if p.monitor, err = qmp.Dial(ctx, p.machine.State().WatchdogPath); err != nil {
		return err
	}
	defer p.monitor.Close()
	if p.Shell, err = guests.DialShell(ctx, p.Dir); err != nil {
		return err
	}
	defer p.Close()
	if err := p.machine.Continue(ctx); err != nil {
		return err
	}
	switch c.Arm {
	case armSaveVM:
		return x.measure(ctx, c, p.DiskGuest, p.saveVM)
	case armBackup:
		return x.measure(ctx, c, p.DiskGuest, p.backUp)
	default:
		return x.repeatLoaded(ctx, x.rows.row(c, loaded), p.DiskGuest, func(ctx context.Context, r *row) error {
			return p.filter(ctx, r, x.period())
		})
	}
}

func createImage(ctx context.Context, path string, sizeMiB int) error {
	if out, err := exec.CommandContext(ctx, "qemu-img", "create", "-f", "qcow2", path, fmt.Sprint(sizeMiB, "M")).CombinedOutput(); err != nil {
		return fmt.Errorf("create %s: %w: %s", path, err, out)
	}
	return nil
}

// pause measures commands that pause the guest. Like Fermata, it flushes the disks twice before.
func (p peer) pause(ctx context.Context, r *row, calls ...*qmp.Call) error {
	for range 2 {
		if err := p.machine.FlushDisks(ctx); err != nil {
			return err
		}
	}
	begun := time.Now()
	err := p.monitor.Batch(ctx, calls...)
	r.PauseMS = append(r.PauseMS, result.Milliseconds(time.Since(begun)))
	return err
}

// saveVM makes an internal snapshot. It writes the memory into the first image, and copies no disk data.
func (p peer) saveVM(ctx context.Context, r *row) error {
	before, err := allocatedMiB(p.Overlay("vda"))
	if err != nil {
		return err
	}
	begun := time.Now()
	var complaint string
	command := map[string]string{"command-line": "savevm " + r.Checkpoint}
	if err := p.pause(ctx, r, &qmp.Call{Name: "human-monitor-command", Arguments: command, Result: &complaint}); err != nil {
		return err
	}
	if complaint != "" {
		return fmt.Errorf("savevm: %s", complaint)
	}
	if err := p.machine.FlushDisks(ctx); err != nil {
		return err
	}
	r.DurableS = append(r.DurableS, time.Since(begun).Seconds())
	after, err := allocatedMiB(p.Overlay("vda"))
	r.StoredMiB = append(r.StoredMiB, after-before)
	return err
}

// backUp copies all disks, as they were at one instant, to new images. It saves no memory.
func (p peer) backUp(ctx context.Context, r *row) error {
	type object = map[string]any
	var actions []object
	var closing []*qmp.Call
	var files []string
	for i, disk := range r.diskNames() {
		target := r.Checkpoint + "-" + disk
		file := p.Overlay(target)
		if err := createImage(ctx, file, r.diskMiB()); err != nil {
			return err
		}
		node := object{"driver": "qcow2", "node-name": target, "file": object{"driver": "file", "filename": file}}
		if err := p.monitor.Execute(ctx, "blockdev-add", node, nil); err != nil {
			return err
		}
		files = append(files, file)
		actions = append(actions, object{"type": "blockdev-backup", "data": object{
			"job-id": disk, "device": fmt.Sprint("disk", i), "target": target, "sync": "full", "auto-dismiss": false,
		}})
		closing = append(closing,
			&qmp.Call{Name: "job-dismiss", Arguments: object{"id": disk}},
			&qmp.Call{Name: "blockdev-del", Arguments: object{"node-name": target}}, // which flushes it
		)
	}
	begun := time.Now()
	err := p.pause(ctx, r, &qmp.Call{Name: "stop"}, &qmp.Call{Name: "transaction", Arguments: object{"actions": actions}}, &qmp.Call{Name: "cont"})
	if err != nil {
		return err
	}
	copied, err := p.awaitJobs(ctx)
	if err != nil {
		return err
	}
	var stored float64
	for _, file := range files { // so that QEMU's main loop has little to flush
		if err := evict(file); err != nil {
			return err
		}
		n, err := allocatedMiB(file)
		if err != nil {
			return err
		}
		stored += n
	}
	err = p.monitor.Batch(ctx, closing...)
	r.DurableS = append(r.DurableS, time.Since(begun).Seconds())
	r.ReadMiB, r.StoredMiB = append(r.ReadMiB, float64(copied)/mib), append(r.StoredMiB, stored)
	for _, file := range files {
		err = errors.Join(err, os.Remove(file))
	}
	return err
}

// filter makes QEMU keep the old contents of the first disk for a period, as in a live checkpoint, but
// reads nothing.
func (p peer) filter(ctx context.Context, r *row, period time.Duration) error {
	scratch, err := os.Create(p.Overlay("scratch"))
	if err != nil {
		return err
	}
	defer scratch.Close()
	s, err := p.machine.SnapshotDisk(ctx, "vda", scratch, 2*int64(r.diskMiB())*mib)
	if err != nil {
		return err
	}
	if err := p.machine.Stop(ctx); err != nil {
		return err
	}
	return errors.Join(s.Fix(ctx), p.machine.Continue(ctx), wait.For(ctx, period), s.Close(ctx))
}

// awaitJobs waits for the end of all jobs, and returns how many bytes they have processed.
func (p peer) awaitJobs(ctx context.Context) (bytes int64, err error) {
	err = wait.Until(ctx, 20*time.Millisecond, func() (bool, error) {
		var jobs []struct {
			Status, Error string
			Bytes         int64 `json:"current-progress"`
		}
		err := p.monitor.Execute(ctx, "query-jobs", nil, &jobs)
		bytes = 0
		for _, j := range jobs {
			if j.Error != "" {
				return false, fmt.Errorf("blockdev-backup: %s", j.Error)
			}
			if j.Status != "concluded" {
				return false, nil
			}
			bytes += j.Bytes
		}
		return true, err
	})
	return bytes, err
}

func allocatedMiB(path string) (float64, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return 0, fmt.Errorf("size of %s: %w", path, err)
	}
	return float64(st.Blocks) * 512 / mib, nil
}
