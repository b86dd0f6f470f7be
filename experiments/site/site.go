package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/result"
	"fermata/protocol/wait"
)

// hostNames are the names of the machines, as in docs/install.md.
var hostNames = []string{"head", "node2"}

// stepBudget limits each step, on a machine that is busy with other tests.
const stepBudget = 20 * time.Minute

// site is a running rig.
type site struct {
	options
	note     func(format string, args ...any)
	dir      string // for this run only
	manual   manual
	machines []*machine
	head     *machine
	job      string   // the ID of that which rootlessSteps lead
	shown    []string // what the run has proved so far
}

// step is a part of a run. Each step relies on those before it.
type step struct {
	title string
	long  bool // -short leaves it out
	run   func(*site, context.Context) error
}

var steps = []step{
	{"booting the machines", false, (*site).boot},
	{"setting up swap, KSM and NFS", false, (*site).prepare},
	{"installing Fermata by docs/install.md", false, (*site).install},
	{"running fermata doctor", true, (*site).askDoctor},
	{"running the first cluster of docs/install.md", true, (*site).tryFirstCluster},
	countingHuge,
	{"changing to shared memory", false, useMemory("shared")},
	{"starting two Linux guests under KVM", false, (*site).startGuests},
	{"asking systemd about the daemons", false, (*site).askSystemd},
	{"letting the agent hang", true, (*site).hangAgent},
	{"restarting, stopping and killing the agent", true, (*site).disturbAgent},
	{"upgrading, removing and installing the packages", true, (*site).replacePackage},
	{"taking live checkpoints", false, (*site).checkpointLive},
	{"cutting the power, and restarting the cluster", false, (*site).cutPower},
	{"testing capture beside KSM and swap", true, (*site).testKernel},
	{"capturing anonymous memory, as on RHEL 9", true, (*site).useAnonymousMemory},
	{"capturing huge pages", true, (*site).useHugePages},
	{"changing back to the memory of a new installation", true, useMemory("huge")},
	{"setting up Slurm by docs/slurm.md", true, (*site).installSlurm},
	{"running a job through a logout and its time limit", true, (*site).runJob},
	{"shutting down beside running guests", false, (*site).shutDown},
}

// perform runs the steps, and returns what they have proved. It ends the machines even if it fails.
func perform(ctx context.Context, o options, progress io.Writer) (shown []string, err error) {
	s := &site{options: o, note: result.Notes(progress)}
	if s.source, err = filepath.Abs(o.source); err != nil {
		return nil, err
	}
	if s.manual, err = readManual(s.source); err != nil {
		return nil, err
	}
	if s.dir, err = os.MkdirTemp("", "fermata-site-"); err != nil { // the paths of sockets must be short
		return nil, err
	}
	defer func() {
		for _, m := range s.machines {
			m.powerOff()
		}
		err = errors.Join(err, os.RemoveAll(s.dir))
	}()
	s.note("building the programs, and the machines' root file system unless build/site has it")
	if err := s.build(ctx); err != nil {
		return nil, err
	}
	chosen := steps
	if s.walk > 0 {
		chosen = walkSteps
	} else if s.reboot {
		chosen = rebootSteps
	} else if s.huge {
		chosen = hugeSteps
	} else if s.rootless {
		chosen = rootlessSteps
	}
	for _, st := range chosen {
		if st.long && s.short {
			continue
		}
		s.note("%s", st.title)
		limited, cancel := context.WithTimeout(ctx, stepBudget+time.Duration(s.walk)*2*time.Minute)
		err := st.run(s, limited)
		cancel()
		if err != nil {
			s.explain(ctx, err)
			return s.shown, fmt.Errorf("%s: %w", st.title, err)
		}
	}
	return s.shown, nil
}

// show records a fact that the run has proved.
func (s *site) show(format string, args ...any) {
	s.shown = append(s.shown, fmt.Sprintf(format, args...))
	s.note("  ok: "+format, args...)
}

// explain prints the machines' logs after a step has failed.
func (s *site) explain(ctx context.Context, failure error) {
	for _, m := range s.machines {
		limited, cancel := context.WithTimeout(ctx, time.Minute)
		log, err := m.run(limited, "journalctl --no-pager --no-hostname --lines=60")
		cancel()
		if err != nil {
			log = m.console()
		}
		s.note("the log of %s ends with:\n%s", m.name, log)
	}
	if s.hold {
		s.note("%v", failure)
		for _, m := range s.machines {
			s.note("to log in to %s: ssh -i %s -p %d root@127.0.0.1", m.name, filepath.Join(s.dir, keyFile), m.port)
		}
		<-ctx.Done()
	}
}

// each calls f for all machines at once. A failure does not cancel the other calls, which would log root out.
func (s *site) each(ctx context.Context, f func(context.Context, *machine) error) error {
	var all errgroup.Group
	for _, m := range s.machines {
		all.Go(func() error { return f(ctx, m) })
	}
	return all.Wait()
}

// everywhere runs a script on all machines.
func (s *site) everywhere(ctx context.Context, script string) error {
	return s.each(ctx, func(ctx context.Context, m *machine) error { return m.do(ctx, script) })
}

// errWrong marks a result that waiting cannot mend.
var errWrong = errors.New("wrong result")

// await repeats attempt until it succeeds or returns errWrong. If ctx ends first, it returns the last error.
// Attempts are rare, because each takes processor time from the guests.
func await(ctx context.Context, attempt func() error) error {
	var last error
	err := wait.Until(ctx, 5*time.Second, func() (bool, error) {
		err := attempt()
		if ctx.Err() == nil {
			last = err
		}
		if errors.Is(err, errWrong) {
			return false, err
		}
		return err == nil, nil
	})
	if err != nil && ctx.Err() != nil {
		return errors.Join(err, last)
	}
	return err
}
