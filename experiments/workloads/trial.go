package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
	"fermata/protocol/wait"
	"fermata/vmm/qmp"
)

const (
	nodes     = 2
	memoryMiB = 256

	bootBudget  = 20 * time.Minute // limit for booting, and for a program to reach its last part
	resetBudget = 30 * time.Second // limit until QEMU has reset a guest
)

// workload is a third-party program that runs in the two guests of a cluster.
type workload interface {
	title() string // also the name of the cluster
	app() guests.Cluster

	// working reports whether the guests' consoles show that the program is working.
	working(consoles map[string][]byte) bool

	// finish waits for results after the last rollback and counts them in r. It then
	// resets each guest and checks that the program works again.
	finish(ctx context.Context, t *trial, r *row) error
}

// trial is a lab with the cluster of one workload.
type trial struct {
	*labrun.Scratch
	workload
	consoles labrun.Consoles
	note     func(string, ...any)
}

// measure runs one workload and returns its row.
func measure(ctx context.Context, o options, w workload, note func(string, ...any)) (r row, err error) {
	note("%s: building fermata", w.title())
	lab, err := labrun.NewScratch(ctx, o.scratch, name, nodes)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	t := &trial{Scratch: lab, workload: w, note: note}
	r = row{Workload: w.title(), Seed: o.seed}
	note("%s: booting", w.title())
	if err := t.boot(ctx, o.guestDir); err != nil {
		return r, err
	}
	if err := t.endure(ctx, o, &r); err != nil {
		return r, err
	}
	note("%s: waiting for results", w.title())
	return r, w.finish(ctx, t, &r)
}

func (t *trial) boot(ctx context.Context, guestDir string) error {
	guestDir, err := filepath.Abs(guestDir)
	if err != nil {
		return err
	}
	app := t.app()
	if err := app.Validate(); err != nil {
		return fmt.Errorf("describe guests: %w", err)
	}
	kernel, initrd := guests.AppImageFiles(guestDir)
	var b strings.Builder
	fmt.Fprintf(&b, "name: %s\nnetworks:\n  - name: lan\nplacement:\n  policy: spread\n", t.title())
	fmt.Fprintf(&b, "defaults:\n  accel: tcg\n  memory: %dMiB\n  kernel: %s\n  initrd: %s\n  nics:\n    - network: lan\nguests:\n", memoryMiB, kernel, initrd)
	for i := 1; i <= app.Count; i++ {
		fmt.Fprintf(&b, "  - name: %s\n    cmdline: %q\n", guests.Name(i), app.Cmdline(i))
	}
	if err := t.Bring(ctx, t.title(), b.String()); err != nil {
		return err
	}
	t.consoles = labrun.Consoles{Lab: t.Lab, Cluster: t.title(), Count: app.Count}
	return t.await(ctx, "the program to be at work", func(all map[string][]byte) (bool, error) { return t.working(all), nil })
}

func (t *trial) await(ctx context.Context, what string, is func(map[string][]byte) (bool, error)) error {
	return t.consoles.Await(ctx, bootBudget, what, is)
}

// endure takes all checkpoints, with the rollbacks and kills of the ordeal.
func (t *trial) endure(ctx context.Context, o options, r *row) error {
	d := draw(o)
	for i := range o.checkpoints {
		if err := wait.For(ctx, o.alone); err != nil {
			return err
		}
		if d.kill[i] {
			node := "n" + strconv.Itoa(1+d.node[i])
			t.note("%s: killing the agent of %s", t.title(), node)
			if err := t.RenewAgent(ctx, node, "", t.title(), t.app().Count); err != nil {
				return err
			}
			r.AgentKills++
		}
		cp, err := t.Checkpoint(ctx, &api.CheckpointRequest{Cluster: t.title()})
		if err != nil {
			return err
		}
		r.Checkpoints++
		r.PauseMS = append(r.PauseMS, labrun.LongestPauseMS(cp))
		if !d.rollback[i] {
			continue
		}
		t.note("%s: rolling back to %s", t.title(), cp.GetId())
		if err := wait.For(ctx, o.alone); err != nil {
			return err
		}
		if err := t.Command(ctx, io.Discard, nil, "rollback", t.title(), "--from", cp.GetId()); err != nil {
			return err
		}
		r.Rollbacks++
		t.consoles = labrun.Consoles{Lab: t.Lab, Cluster: t.title(), Count: t.app().Count} // consoles are empty after a rollback
	}
	return nil
}

// reset resets a guest like a reset button, and waits until it has booted again.
func (t *trial) reset(ctx context.Context, index int) error {
	guest := guests.Name(index)
	t.note("%s: resetting %s", t.title(), guest)
	all, err := t.consoles.Read(ctx)
	if err != nil {
		return err
	}
	before := boots(all[guest])
	if err := t.press(ctx, guest); err != nil {
		return fmt.Errorf("reset guest %s: %w", guest, err)
	}
	return t.await(ctx, guest+" to boot again", func(all map[string][]byte) (bool, error) {
		return boots(all[guest]) > before, nil
	})
}

// press sends the reset command to QEMU. Fermata has no command for that, because guests are
// usually rebooted from inside.
func (t *trial) press(ctx context.Context, guest string) error {
	sockets, err := filepath.Glob(filepath.Join(t.Dir, "nodes", "*", "state", "guests", t.title()+"."+guest, "guard.sock"))
	if err != nil || len(sockets) != 1 {
		return errors.Join(err, fmt.Errorf("found %d QMP sockets, want one", len(sockets)))
	}
	ctx, cancel := context.WithTimeout(ctx, resetBudget)
	defer cancel()
	monitor, err := qmp.Dial(ctx, sockets[0])
	if err != nil {
		return err
	}
	return errors.Join(monitor.Execute(ctx, "system_reset", nil, nil), monitor.Close())
}

// boots returns how often a guest has booted, according to its console.
func boots(console []byte) (n int) {
	labrun.Each(console, func(l guests.Line) {
		if _, ok := l.Body.(guests.Ready); ok {
			n++
		}
	})
	return n
}
