package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/peer"
	"fermata/experiments/printed"
	"fermata/experiments/result"
	"fermata/imageio/vfs"
	"fermata/protocol/wait"
)

const (
	mib       = 1 << 20
	pageBytes = 4 << 10

	systemMiB   = 192 // memory of a guest in addition to its load
	reportEvery = 25 * time.Millisecond
	bootBudget  = 10 * time.Minute

	clusterName = "lost"
)

// load is what a guest does.
type load struct {
	order string // sequential or random
	vcpus int
}

// trial measures one load with all methods.
type trial struct {
	options
	load
	note func(string, ...any)
	rows map[string]*row // by method
}

func (t *trial) cmdline() string {
	writer := guests.Writer{MiB: t.loadMiB, Threads: t.vcpus, Every: reportEvery, Ascending: t.order == sequential}
	return guests.Cluster{Count: 1, Work: guests.RunDirty, Tick: time.Second, Writer: writer}.Cmdline(1)
}

// awaitLoad returns when the guest has rewritten its memory once.
func (t *trial) awaitLoad(ctx context.Context, console string) error {
	return labrun.Poll(ctx, bootBudget, "the guest's load to start", func() (bool, error) {
		report, err := labrun.Load(console)
		return report != nil && report.Written*pageBytes > uint64(t.loadMiB)*mib, err
	})
}

// taken is what a method says about its own checkpoint.
type taken = printed.Checkpoint

// measure adds one checkpoint to the row of a method.
func (t *trial) measure(ctx context.Context, method, console string, take func() (taken, error)) error {
	var said taken
	l, err := disturb(ctx, console, t.calm, func() (err error) {
		said, err = take()
		return err
	})
	if err != nil {
		return fmt.Errorf("%s: %w", method, err)
	}
	t.note("%s, %d vCPUs, %s: lost %s of %.0f MiB/s, slowest %.2f; pause %.1f ms, durable %.0f ms, estimate %.1f ms, %+v",
		t.order, t.vcpus, method, l.lost.Round(time.Millisecond), l.usual/mib, l.slowest,
		said.MaxPauseMS, said.DurableMS, said.MaxLostMS, said.Guests)
	t.row(method).add(l, said)
	return nil
}

func (t *trial) row(method string) *row {
	if t.rows[method] == nil {
		t.rows[method] = &row{Order: t.order, VCPUs: t.vcpus, Method: method, LoadMiB: t.loadMiB}
	}
	return t.rows[method]
}

// writeDirectly times a direct write of as many bytes as the guest rewrites, to the disk of the lab.
func (t *trial) writeDirectly() (err error) {
	f, err := os.OpenFile(t.scratch, unix.O_TMPFILE|os.O_WRONLY|unix.O_DIRECT, 0o600)
	if err != nil {
		return fmt.Errorf("-dir must allow direct I/O: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	buffer := vfs.NewBuffer()[:]
	_, _ = rand.Read(buffer) // never fails
	begun := time.Now()
	for off := int64(0); off < int64(t.loadMiB)*mib && err == nil; off += vfs.BufferBytes {
		_, err = f.WriteAt(buffer, off)
	}
	r := t.row(direct)
	r.LostMS = append(r.LostMS, result.Milliseconds(time.Since(begun)))
	return err
}

// fermata measures Fermata's modes in turns, with one guest. suffix follows the names of their rows.
func (t *trial) fermata(ctx context.Context, binary, suffix string, modes []string) (err error) {
	args := slices.Clone(t.labArgs)
	if t.memory != "" && suffix == "" {
		args = append(args, "--guest-memory", t.memory)
	}
	if t.isFull() {
		dir, err := os.MkdirTemp("/dev/shm", "fermata-repository-")
		if err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(dir) }() // the result is known by then
		args = append(args, "--repository", dir)
	}
	lab, err := labrun.NewScratchOf(ctx, t.scratch, name, 1, func(l *labrun.Lab) {
		l.Fermata, l.Args = binary, append(l.Args, args...)
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	kernel, initrd := guests.ImageFiles(t.guestDir)
	spec := fmt.Sprintf("name: %s\nguests:\n  - {name: %s, accel: %s, machine: %s, cpu: %s, vcpus: %d, memory: %dMiB,\n"+
		"     kernel: %q, initrd: %q, cmdline: %q}\n",
		clusterName, guests.Name(1), peer.Accel, peer.Machine, peer.CPU, t.vcpus, t.loadMiB+systemMiB,
		kernel, initrd, t.cmdline())
	if err := lab.Bring(ctx, clusterName, spec); err != nil {
		return err
	}
	console := filepath.Join(lab.Dir, "nodes", "n1", "state", "guests", clusterName+"."+guests.Name(1), "console.log")
	if err := t.awaitLoad(ctx, console); err != nil {
		return err
	}
	agent, err := lab.Node("n1")
	if err != nil {
		return err
	}
	checkpoint := func(mode string) (said taken, err error) {
		if mode == none {
			return said, wait.For(ctx, 2*t.calm)
		}
		before, errBefore := labrun.CPUTime([]int{agent.PID})
		err = lab.Command(ctx, io.Discard, &said, "checkpoint", clusterName, "--mode", mode, "-o", "json")
		after, errAfter := labrun.CPUTime([]int{agent.PID})
		r := t.row(mode + suffix)
		r.AgentMS = append(r.AgentMS, result.Milliseconds(after-before))
		return said, errors.Join(err, errBefore, errAfter)
	}
	for round := range t.n {
		for i := range modes {
			if mode := modes[(i+round)%len(modes)]; mode == direct {
				err = t.writeDirectly()
			} else {
				err = t.measure(ctx, mode+suffix, console, func() (taken, error) { return checkpoint(mode) })
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// qemu measures QEMU's background snapshot.
func (t *trial) qemu(ctx context.Context) (err error) {
	dir, err := os.MkdirTemp(t.scratch, "fermata-peer-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	kernel, initrd := guests.ImageFiles(t.guestDir)
	p, err := peer.Start(ctx, peer.Config{
		Program: result.QEMU, Dir: dir, MemoryMiB: t.loadMiB + systemMiB, RAM: peer.AnonymousRAM,
		Kernel: kernel, Initrd: initrd, Cmdline: t.cmdline(), Devices: []string{"-smp", strconv.Itoa(t.vcpus)},
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.End()) }()
	if err := t.awaitLoad(ctx, p.Console); err != nil {
		return err
	}
	for i := range t.peerN {
		err := t.measure(ctx, background, p.Console, func() (taken, error) {
			said, err := p.BackgroundSnapshot(ctx, filepath.Join(dir, strconv.Itoa(i), "ram"))
			return taken{MaxPauseMS: result.Milliseconds(said.Pause), DurableMS: result.Milliseconds(said.Durable)}, err
		})
		if err != nil {
			return err
		}
	}
	return nil
}
