package main

import (
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/imageio/vfs/faultfs"
	"fermata/vmm/undo"
)

// answerBudget bounds the boot of all guests.
const answerBudget = 5 * time.Minute

// rig is a lab with one node, whose repository is slow and has the image.
type rig struct {
	options
	steps   undo.Stack // removes the rig
	lab     *labrun.Scratch
	storage *faultfs.FS

	question string // a command for the guests
	answer   string // part of its output
}

func (x *rig) prepare(ctx context.Context) error {
	dir, err := os.MkdirTemp(x.scratch, "fermata-deploy-files-")
	if err != nil {
		return err
	}
	x.steps.Add(func(context.Context) error { return os.RemoveAll(dir) })
	backing, slow, image := filepath.Join(dir, "backing"), filepath.Join(dir, "slow"), filepath.Join(dir, "image.raw")
	if err := errors.Join(os.Mkdir(backing, 0o700), os.Mkdir(slow, 0o700), x.writeImage(image)); err != nil {
		return err
	}
	if x.storage, err = faultfs.Mount(backing, slow); err != nil {
		return err
	}
	x.steps.Add(func(context.Context) error { return x.storage.Unmount() })
	x.lab, err = labrun.NewScratchOf(ctx, x.scratch, name, 1, func(l *labrun.Lab) { l.Args = append(l.Args, "--repository", slow) })
	if err != nil {
		return err
	}
	x.steps.Add(func(context.Context) error { return x.lab.End() })
	x.storage.SlowReads(int64(x.rateMB) * 1e6)
	return errors.Join(x.command(ctx, "image", "add", name, image, "--repository", backing), os.Remove(image))
}

// writeImage writes the image, and sets the question and its answer. Guests read single mebibytes at
// equal distances, and hash the last one.
func (x *rig) writeImage(path string) (err error) {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if _, err := io.CopyN(f, rand.NewChaCha8([32]byte{}), int64(x.imageMiB)<<20); err != nil {
		return err
	}
	step := x.imageMiB / x.readMiB
	last, piece := step*x.readMiB-1, make([]byte, 1<<20)
	_, err = f.ReadAt(piece, int64(last)<<20)
	x.question = fmt.Sprintf("for i in $(seq %d %d %d); do dd if=/dev/vda of=/piece iflag=direct bs=1M count=1 skip=$i 2>/dev/null || break; done; md5sum /piece; rm /piece", step-1, step, last)
	x.answer = fmt.Sprintf("%x", md5.Sum(piece))
	return err
}

func (x *rig) command(ctx context.Context, args ...string) error {
	return x.lab.Command(ctx, io.Discard, nil, args...)
}

// state returns a path below the node's state directory.
func (x *rig) state(path string) string {
	return filepath.Join(x.lab.Dir, "nodes", "n1", "state", path)
}

// create creates the cluster.
func (x *rig) create(ctx context.Context, count int) error {
	dir, err := filepath.Abs(x.guestDir)
	if err != nil {
		return err
	}
	kernel, initrd := guests.DiskImageFiles(dir)
	spec := fmt.Sprintf("name: %s\ndefaults: {accel: tcg, memory: 128MiB, kernel: %q, initrd: %q, cmdline: %q, guest_agent: true, disks: [{name: root, image: %[1]s}]}\nguests:\n",
		name, kernel, initrd, guests.DiskGuest{}.Cmdline())
	for i := range count {
		spec += "  - name: " + guests.Name(i+1) + "\n"
	}
	path := filepath.Join(x.lab.Dir, "cluster.yaml")
	if err := os.WriteFile(path, []byte(spec), 0o600); err != nil {
		return err
	}
	return x.command(ctx, "cluster", "create", "-f", path)
}

// round adds one measurement to each arm of two rows.
func (x *rig) round(ctx context.Context, start, restart *row) error {
	count := start.Guests
	stop := func() error { return x.command(ctx, "cluster", "stop", name) }
	for _, step := range []func() error{
		func() error { return x.create(ctx, count) },
		func() error { return x.measure(ctx, &start.Lazy, count, "cluster", "start", name, "--lazy-disks") }, stop,
		func() error { return x.measure(ctx, &start.Eager, count, "cluster", "start", name, "--eager-disks") },
		func() error { return x.askAll(ctx, count, fmt.Sprint("churn fill /dev/vda ", x.writeMiB), "") },
		func() error { return x.command(ctx, "checkpoint", name) }, stop,
		func() error { return x.measure(ctx, &restart.Lazy, count, "restart", name, "--lazy-disks") }, stop,
		func() error { return x.measure(ctx, &restart.Eager, count, "restart", name, "--eager-disks") }, stop,
		func() error { return x.lab.DeleteCheckpoints(ctx, name) },
		func() error { return x.command(ctx, "cluster", "delete", name) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// measure empties the node's cache, runs a command, and asks all guests.
func (x *rig) measure(ctx context.Context, a *arm, count int, command ...string) error {
	if err := os.RemoveAll(x.state("images")); err != nil {
		return err
	}
	begun, before := time.Now(), x.storage.Bytes(faultfs.Read)
	if err := x.command(ctx, command...); err != nil {
		return err
	}
	a.RunS = append(a.RunS, time.Since(begun).Seconds())
	err := x.askAll(ctx, count, x.question, x.answer)
	a.AnswerS = append(a.AnswerS, time.Since(begun).Seconds())
	a.ReadMiB = append(a.ReadMiB, float64(x.storage.Bytes(faultfs.Read)-before)/(1<<20))
	return err
}

// askAll runs a command in all guests at once. Its output must contain answer.
func (x *rig) askAll(ctx context.Context, count int, question, answer string) error {
	var g errgroup.Group
	for i := range count {
		g.Go(func() error { return x.ask(ctx, guests.Name(i+1), question, answer) })
	}
	return g.Wait()
}

func (x *rig) ask(ctx context.Context, guest, question, answer string) error {
	ctx, cancel := context.WithTimeout(ctx, answerBudget)
	defer cancel()
	shell, err := guests.DialShell(ctx, x.state("guests/"+name+"."+guest))
	if err != nil {
		return err
	}
	defer shell.Close()
	got, err := shell.Run(ctx, question)
	if err == nil && !strings.Contains(got, answer) {
		err = fmt.Errorf("guest %s answered %q, want %s", guest, got, answer)
	}
	return err
}
