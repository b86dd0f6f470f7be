package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const (
	nodes, guestCount = 3, 2
	keepLast          = 3
	budget            = 3 * time.Minute // of each wait
)

// settings determine a slice, together with the times between faults.
type settings struct {
	Seed         uint64
	Rate         int // messages per second from each guest, on each wire
	Every, Lease time.Duration
}

// slice is the record of one run of a lab.
type slice struct {
	settings
	Commit       string
	Begun, Ended time.Time
	Strikes      []strike
	Samples      []sample // one before each strike, and one at the end
	History      []history.EntryDocument
	Stuck        string // why the slice has ended early
}

// strike is a fault that was caused.
type strike struct {
	At          time.Time
	Fault, Node string
	Fatal       bool // the cluster cannot go on without a recovery
}

// sample describes the cluster while it is calm.
type sample struct {
	Canaries []guests.CanaryStatus
	Sizes    map[string]float64 // of things that must not grow
}

// fault hits a guest or its node. It returns when it has ended.
type fault struct {
	name  string
	fatal bool
	cause func(ctx context.Context, lab *labrun.Lab, victim labrun.Placed, all []labrun.Placed) error
}

var faults = []fault{
	{"kill QEMU", true, func(ctx context.Context, lab *labrun.Lab, victim labrun.Placed, _ []labrun.Placed) error {
		begun := time.Now()
		return errors.Join(syscall.Kill(victim.PID, syscall.SIGKILL), awaitRecovery(ctx, lab, begun))
	}},
	{"kill node", true, func(ctx context.Context, lab *labrun.Lab, victim labrun.Placed, all []labrun.Placed) error {
		died, err := lab.KillNode(ctx, victim.Node, all)
		return errors.Join(err, awaitRecovery(ctx, lab, died), lab.Plug(ctx, victim.Node, true))
	}},
	{"cut node off", true, func(ctx context.Context, lab *labrun.Lab, victim labrun.Placed, _ []labrun.Placed) error {
		begun := time.Now()
		return errors.Join(lab.Plug(ctx, victim.Node, false), awaitRecovery(ctx, lab, begun), lab.Plug(ctx, victim.Node, true))
	}},
	{"kill QEMU and leader", true, func(ctx context.Context, lab *labrun.Lab, victim labrun.Placed, _ []labrun.Placed) error {
		begun := time.Now()
		return errors.Join(syscall.Kill(victim.PID, syscall.SIGKILL), killLeader(ctx, lab), awaitRecovery(ctx, lab, begun))
	}},
	{"kill leader", false, func(ctx context.Context, lab *labrun.Lab, _ labrun.Placed, _ []labrun.Placed) error {
		return killLeader(ctx, lab)
	}},
	{"kill agent", false, func(ctx context.Context, lab *labrun.Lab, victim labrun.Placed, _ []labrun.Placed) error {
		return lab.RenewAgent(ctx, victim.Node, "", name, guestCount)
	}},
	{"stop agent for a second", false, func(ctx context.Context, lab *labrun.Lab, victim labrun.Placed, _ []labrun.Placed) error {
		pid, err := lab.AgentPID(victim.Node)
		if err != nil {
			return err
		}
		return errors.Join(syscall.Kill(pid, syscall.SIGSTOP), wait.For(ctx, time.Second), syscall.Kill(pid, syscall.SIGCONT))
	}},
}

func awaitRecovery(ctx context.Context, lab *labrun.Lab, after time.Time) error {
	_, err := lab.AwaitEvent(ctx, budget, history.Recovery+history.Done, after)
	return err
}

// killLeader returns when the lab has replaced the coordinator, and that leads.
func killLeader(ctx context.Context, lab *labrun.Lab) error {
	begun := time.Now()
	pid, err := lab.CoordinatorPID()
	if err == nil {
		err = syscall.Kill(pid, syscall.SIGKILL)
	}
	if err != nil {
		return err
	}
	return labrun.Poll(ctx, budget, "the next leader", func() (bool, error) {
		elected, _ := lab.Events(ctx, history.LeaderElected, begun) // which fails until then
		return len(elected) > 0, nil
	})
}

// drive runs the slice. If the cluster does not come back after a fault, that is no error but a part of the record.
func (s *slice) drive(ctx context.Context, o options, note func(string, ...any)) (err error) {
	lab, err := labrun.NewScratchOf(ctx, o.scratch, name, nodes, func(l *labrun.Lab) { l.Args = append(l.Args, "--lease", o.Lease.String()) })
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	app := guests.Cluster{Count: guestCount, Work: guests.RunCanary, Canary: guests.Canary{Rate: o.Rate, SizeBytes: 200, Length: 7 * 24 * time.Hour, Wires: guests.AllWires}}
	if err := lab.BringGuests(ctx, name, o.guestDir, guests.MinMemoryMiB, app, labrun.Sends); err != nil {
		return err
	}
	err = lab.Unattended(ctx, name, o.Every, "--keep-last", fmt.Sprint(keepLast), "--attempts", "100", "--back-off", "100ms")
	if err != nil {
		return err
	}
	s.Begun = time.Now()
	if stuck := s.strikeAll(ctx, lab.Lab, o, note); stuck != nil && ctx.Err() == nil {
		s.Stuck = text.OneLine(stuck)
		note("%s", lab.Logs())
	}
	s.Ended = time.Now()
	if s.History, err = lab.Events(ctx, "", s.Begun); s.Stuck != "" {
		return nil
	}
	return err
}

func (s *slice) strikeAll(ctx context.Context, lab *labrun.Lab, o options, note func(string, ...any)) error {
	rng := rand.New(rand.NewPCG(o.Seed, 0))
	for {
		if err := wait.For(ctx, time.Duration((0.5+rng.Float64())*float64(o.between))); err != nil {
			return err
		}
		placed, err := lab.AwaitCalm(ctx, budget, name)
		if err != nil {
			return err
		}
		if err := s.sample(ctx, lab); err != nil || len(s.Strikes) > 0 && time.Since(s.Begun) > o.length {
			return err
		}
		f, victim := o.faults[rng.IntN(len(o.faults))], placed[rng.IntN(len(placed))]
		note("%s: %s on %s", f.name, victim.Name, victim.Node)
		s.Strikes = append(s.Strikes, strike{At: time.Now(), Fault: f.name, Node: victim.Node, Fatal: f.fatal})
		if err := f.cause(ctx, lab, victim, placed); err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
}

func (s *slice) sample(ctx context.Context, lab *labrun.Lab) error {
	now := sample{Sizes: map[string]float64{}}
	consoles := labrun.Consoles{Lab: lab, Cluster: name, Count: guestCount}
	err := consoles.Await(ctx, budget, "the canaries' counts", func(all map[string][]byte) (bool, error) {
		now.Canaries = nil
		for i := range guestCount {
			now.Canaries = append(now.Canaries, labrun.LastCanary(all[guests.Name(i+1)]))
		}
		return !slices.Contains(now.Canaries, guests.CanaryStatus{}), nil
	})
	checkpoints, listErr := lab.Checkpoints(ctx, name)
	errs := []error{err, listErr}
	now.Sizes["checkpoints"] = float64(len(checkpoints))
	for _, dir := range []string{"repository", "etcd"} {
		n, err := result.DirBytes(filepath.Join(lab.Dir, dir))
		now.Sizes["MiB of "+dir], errs = float64(n)/(1<<20), append(errs, err)
	}
	processes, err := labrun.Using(lab.Dir)
	for _, p := range processes {
		if p.Name() == filepath.Base(lab.Fermata) {
			miB, _ := result.MemoryMiB(p.PID, "RssAnon") // it may just have ended
			now.Sizes["MiB of daemons"] += miB
			now.Sizes["descriptors"] += float64(len(p.Files))
		}
	}
	s.Samples = append(s.Samples, now)
	return errors.Join(append(errs, err)...)
}
