package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/internal/bare"
	"fermata/experiments/internal/release"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

// roundBudget limits the time from the boot of an arm's guests to their last result.
const roundBudget = 10 * time.Minute

// bench holds what all rounds use.
type bench struct {
	options
	lab, otherLab *labrun.Scratch // otherLab is nil unless an arm needs it
	bareKernel    string
}

// start starts the labs. The caller must call end, also after an error.
func (b *bench) start(ctx context.Context) (err error) {
	if b.guestDir, err = filepath.Abs(b.guestDir); err != nil {
		return err
	}
	kernel := slices.ContainsFunc(b.arms, func(a string) bool { return strings.HasSuffix(a, netKernel) })
	if b.lab, err = b.startLab(ctx, b.fermata, kernel); err != nil {
		return err
	}
	if b.bareKernel, err = bare.Build(ctx, b.lab.Dir); err != nil {
		return err
	}
	if !slices.ContainsFunc(b.arms, func(a string) bool { return strings.HasPrefix(a, prefixOther) }) {
		return nil
	}
	if b.other, err = release.Find(ctx, b.other); err != nil {
		return err
	}
	b.otherLab, err = b.startLab(ctx, b.other, false)
	return err
}

func (b *bench) startLab(ctx context.Context, binary string, kernel bool) (*labrun.Scratch, error) {
	return labrun.NewScratchOf(ctx, b.scratch, name, 2, func(l *labrun.Lab) {
		l.Args, l.KernelNetwork = append(l.Args, "--bridge", bridgeName), kernel
		if kernel { // as on a new KVM node, and as plain QEMU has it
			l.Args = append(l.Args, "--guest-memory", "anonymous")
		}
		if binary != "" {
			l.Fermata = binary
		}
	})
}

func (b *bench) end() (err error) {
	for _, lab := range []*labrun.Scratch{b.otherLab, b.lab} {
		if lab != nil {
			err = errors.Join(err, lab.End())
		}
	}
	return err
}

// measure boots the guests of an arm, and adds what the first one reports to r.
func (b *bench) measure(ctx context.Context, r *row) error {
	a, err := parseArm(r.Arm)
	if err != nil {
		return err
	}
	lab := b.lab
	if a.other {
		lab = b.otherLab
	}
	switch {
	case a.pause:
		return b.measurePause(ctx, lab, a.network, r)
	case b.every > 0:
		return b.measureInterval(ctx, lab, a, r)
	case a.bare:
		return b.measureBare(ctx, lab, a.network, r)
	}
	return b.measureLinux(ctx, lab, a.network, r)
}

// watch runs guests until done returns true for the console of the first one.
func watch(ctx context.Context, lab *labrun.Scratch, network string, l load, done func([]byte) (bool, error)) error {
	running, err := boot(ctx, lab, network, l)
	if err != nil {
		return err
	}
	err = labrun.Poll(ctx, roundBudget, "the guests' results", func() (bool, error) {
		console, err := running.console()
		if err != nil {
			return false, err
		}
		return done(console)
	})
	return errors.Join(err, running.end())
}

// flows describes two Linux guests that measure a TCP connection so many times.
func flows(times int, length time.Duration) guests.Cluster {
	setting := fmt.Sprintf("fermata.flow=%d,%d", times, length.Milliseconds())
	return guests.Cluster{Count: 2, Tick: time.Hour, Kernel: setting}
}

func (b *bench) linuxLoad(app guests.Cluster) (load, error) {
	if err := app.Validate(); err != nil {
		return load{}, fmt.Errorf("describe guests: %w", err)
	}
	l := load{tapMTU: 1500}
	l.kernel, l.initrd = guests.ImageFiles(b.guestDir)
	for i := range app.Count {
		l.cmdlines = append(l.cmdlines, app.Cmdline(i+1))
	}
	return l, nil
}

func (b *bench) bareLoad(cmdlines ...string) load {
	// The guest has no offloads, so on taps it gets the long frames of a default network. It ignores its RAM disk.
	return load{kernel: b.bareKernel, initrd: b.bareKernel, tapMTU: 32000, cmdlines: cmdlines}
}

func (b *bench) measureLinux(ctx context.Context, lab *labrun.Scratch, network string, r *row) error {
	app := flows(b.times, b.length)
	if b.iterations > 0 && (network == netTaps || network == netDefault) {
		app.Count, app.Work, app.MPI = 4, guests.RunMPI, guests.DemoMPI()
		app.MPI.Iterations = b.iterations
	}
	l, err := b.linuxLoad(app)
	if err != nil {
		return err
	}
	var got row
	err = watch(ctx, lab, network, l, func(console []byte) (bool, error) {
		got = resultsOn(console)
		return len(got.MBPerS) == b.times && (app.Work == guests.Idle || len(got.MPIS) > 0), nil
	})
	r.MBPerS, r.RoundTripUS = append(r.MBPerS, got.MBPerS...), append(r.RoundTripUS, got.RoundTripUS...)
	r.MPIS = append(r.MPIS, got.MPIS...)
	return err
}

func resultsOn(console []byte) (r row) {
	labrun.Each(console, func(l guests.Line) {
		switch body := l.Body.(type) {
		case guests.Flow:
			r.MBPerS = append(r.MBPerS, body.BytesPerS/1e6)
			r.RoundTripUS = append(r.RoundTripUS, float64(body.RoundTrip)*1e6)
		case guests.MPIDone: // the guest repeats this line
			r.MPIS = result.Sample{float64(body.Seconds)}
		}
	})
	return r
}

// measureBare reads the data planes' processor time while the guest rests between its streams and its round trips. A
// round in which this process has missed the rest has no such figure.
func (b *bench) measureBare(ctx context.Context, lab *labrun.Scratch, network string, r *row) error {
	l := b.bareLoad(bare.Measure(b.times, b.length), "")
	before, err := planeTime(lab)
	if err != nil {
		return err
	}
	var got bare.Results
	var resting, used time.Duration
	err = watch(ctx, lab, network, l, func(console []byte) (_ bool, err error) {
		if got, err = bare.Read(console); err == nil && len(got.BytesPerS) == b.times && !got.Rested {
			used = resting - before // of the previous look, which this console proves to have been in time
			resting, err = planeTime(lab)
		}
		return len(got.RoundTripS) == b.times, err
	})
	if err != nil {
		return err
	}
	for i := range b.times {
		r.MBPerS, r.RoundTripUS = append(r.MBPerS, got.BytesPerS[i]/1e6), append(r.RoundTripUS, got.RoundTripS[i]*1e6)
	}
	if used > 0 && !isPlain(network) && network != netBridged && network != netKernel {
		r.PlaneSPerGB = append(r.PlaneSPerGB, used.Seconds()/got.Bytes*1e9)
	}
	return nil
}

// planeTime returns the processor time that the lab's data planes have used so far.
func planeTime(lab *labrun.Scratch) (time.Duration, error) {
	first, err1 := lab.DataPlanePID("n1")
	second, err2 := lab.DataPlanePID("n2")
	if err := errors.Join(err1, err2); err != nil {
		return 0, err
	}
	return labrun.CPUTime([]int{first, second})
}
