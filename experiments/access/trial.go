package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const (
	memoryMiB = 512
	machine   = "pc-q35-7.2"
	cpu       = "qemu64" // emulated vector instructions would make the cipher even slower
	bootTime  = 10 * time.Minute
	inGuest   = "/dev/shm/data"
)

// arm is one way into guests.
type arm interface {
	copyIn(ctx context.Context, from, to string) error
	copyOut(ctx context.Context, from, to string) error
	// exec runs a command in all guests, and returns all their output.
	exec(ctx context.Context, command string) (string, error)
}

// measure returns the rows for copying in, copying out, and a command.
func measure(ctx context.Context, o options, dir string, note func(string, ...any)) (rows []row, err error) {
	image, err := quickImage(ctx, o.guestDir, dir)
	if err != nil {
		return nil, err
	}
	lab, err := labrun.NewScratch(ctx, o.scratch, name, 2)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	plain := &plainGuests{dir: dir}
	defer plain.end()
	note("booting")
	boot, bootCtx := errgroup.WithContext(ctx)
	boot.Go(func() error { return labGuests{lab}.boot(bootCtx, image, o.guests) })
	boot.Go(func() error { return plain.boot(bootCtx, image, o.guests) })
	if err := boot.Wait(); err != nil {
		return nil, err
	}
	arms := []arm{labGuests{lab}, plain}
	tasks, err := tasksOf(o, dir)
	if err != nil {
		return nil, err
	}
	for _, t := range tasks {
		note("%s", t.name)
		var times [2]result.Sample
		for i := range 2 * (1 + o.n) { // the first turn lets the emulators translate their code
			which := (i + i/2) % 2 // the arms take turns in going first
			took, err := t.time(ctx, arms[which])
			if err != nil {
				return nil, fmt.Errorf("%s: %w", t.name, err)
			}
			if i >= 2 {
				times[which] = append(times[which], took.Seconds())
			}
		}
		rows = append(rows, row{Task: t.name, FermataS: times[0], OpenSSHS: times[1]})
	}
	return rows, nil
}

// task is what one row measures.
type task struct {
	name  string
	do    func(context.Context, arm) error
	check func() error // not timed; may be nil
}

func (t task) time(ctx context.Context, a arm) (time.Duration, error) {
	begun := time.Now()
	err := t.do(ctx, a)
	took := time.Since(begun)
	if err == nil && t.check != nil {
		err = t.check()
	}
	return took, err
}

func tasksOf(o options, dir string) ([]task, error) {
	original, back := filepath.Join(dir, "original"), filepath.Join(dir, "back")
	data := make([]byte, o.fileMiB<<20)
	_, _ = rand.Read(data) // it never fails
	return []task{{
		name: fmt.Sprintf("copy %d MiB in", o.fileMiB),
		do:   func(ctx context.Context, a arm) error { return a.copyIn(ctx, original, inGuest) },
	}, {
		name: fmt.Sprintf("copy %d MiB out", o.fileMiB),
		do:   func(ctx context.Context, a arm) error { return a.copyOut(ctx, inGuest, back) },
		check: func() error {
			got, err := os.ReadFile(back)
			if err == nil && !bytes.Equal(got, data) {
				err = errors.New("the file has come back changed")
			}
			return errors.Join(err, os.Remove(back))
		},
	}, {
		name: fmt.Sprintf("a command in %d guests", o.guests),
		do: func(ctx context.Context, a arm) error {
			out, err := a.exec(ctx, "uname")
			if err == nil && strings.Count(out, "Linux\n") != o.guests {
				err = fmt.Errorf("the guests have printed %q", out)
			}
			return err
		},
	}}, os.WriteFile(original, data, 0o600)
}

// labGuests are the guests of a lab.
type labGuests struct{ *labrun.Scratch }

func (l labGuests) boot(ctx context.Context, image string, count int) error {
	if err := l.Command(ctx, io.Discard, nil, "image", "add", "cloud", image); err != nil {
		return err
	}
	err := l.Bring(ctx, name, fmt.Sprintf(`name: %s
networks: [{name: lan, gateway: true}]
guests:
  - {prefix: g, count: %d, memory: %dMiB, accel: tcg, machine: %s, cpu: %s, firmware: bios, cloud_init: true,
     disks: [{name: root, image: cloud}], nics: [{network: lan}]}
`, name, count, memoryMiB, machine, cpu))
	if err != nil {
		return err
	}
	return l.Command(ctx, io.Discard, nil, "cluster", "wait", name, "--timeout", bootTime.String())
}

func (l labGuests) copyIn(ctx context.Context, from, to string) error {
	return l.Command(ctx, io.Discard, nil, "cp", from, name+"/g1:"+to)
}

func (l labGuests) copyOut(ctx context.Context, from, to string) error {
	return l.Command(ctx, io.Discard, nil, "cp", name+"/g1:"+from, to)
}

func (l labGuests) exec(ctx context.Context, command string) (string, error) {
	var out strings.Builder
	err := l.Command(ctx, &out, nil, "exec", name, "--", command)
	return out.String(), err
}
