// Package program does for the program of a container what Docker's daemon does. It starts it when its dependencies
// allow, checks its health, and starts it again. It also carries out the fault kill-process.
package program

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/cgroup"
	"fermata/cmd/internal/container/pid1/depend"
	"fermata/cmd/internal/container/pid1/health"
	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
)

// NotSetUp is the status of a program that could not be reached, as with "docker run".
const NotSetUp = 125

// Config connects a Supervisor to its guest. All fields are required.
type Config struct {
	Plan  plan.Plan // it may have no command
	Table *process.Table
	Peers *depend.Peers
	As    process.Identity // of health checks
	Dir   string           // on the writable disk, out of the program's sight

	Start func(in process.Starter) (*process.Process, error) // starts the program
	Tidy  func() error                                       // is called between two runs
	Say   func(format string, args ...any)

	Interrupt func() // is called before a kill, and before each further Start; it must not block
}

// Outcome is why a program will not run any more.
type Outcome struct {
	Status int
	Signal unix.Signal // that has ended it
	Reason string
	Broken bool // the failure is the init's, and not the program's
}

// Broken returns the outcome for an error of the init.
func Broken(err error) *Outcome { return &Outcome{Status: NotSetUp, Reason: err.Error(), Broken: true} }

// Supervisor owns the program.
//
// Concurrency: call Begin, and then Run. Once Begin has returned, any goroutine may call the other methods.
type Supervisor struct {
	cfg Config

	mu    sync.Mutex
	state // guarded by mu
}

type state struct {
	run      *run // nil: the program does not run, and standing and why say so
	standing depend.Standing
	why      string
	backoff  backoff
	hold     *time.Timer // of the last kill that no restart follows
	stopped  bool
}

func (s *Supervisor) now() state {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// run is the time from one start of the program to its end.
type run struct {
	*process.Process
	first     bool // of all boots
	begun     time.Time
	probation time.Duration   // until it has clearly outlived the run before it, if that has failed
	group     *cgroup.Group   // nil: the kernel has none
	monitor   *health.Monitor // nil: there is no check
	killed    bool            // by the fault; guarded by Supervisor.mu
}

// New returns a supervisor that has started nothing.
func New(cfg Config) *Supervisor {
	return &Supervisor{cfg: cfg, state: state{backoff: backoff{Restart: cfg.Plan.Restart}}}
}

func (s *Supervisor) name() string { return s.cfg.Plan.Command[0] }

// rest notes why the program does not run, and returns that as a sentence.
func (s *Supervisor) rest(standing depend.Standing, why string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.run, s.standing, s.why = nil, standing, why
	return why
}

// Begin starts the program, unless that has to wait. It returns nil unless it fails.
func (s *Supervisor) Begin() *Outcome {
	if len(s.cfg.Plan.Command) == 0 {
		s.rest(depend.Unchecked, errNoProgram.Error())
		return nil
	}
	hasStarted, startedErr := started.isIn(s.cfg.Dir)
	isCompleted, completedErr := completed.isIn(s.cfg.Dir)
	switch err := cmp.Or(startedErr, completedErr); {
	case err != nil:
		return Broken(err)
	case isCompleted:
		s.cfg.Say("%s", s.rest(depend.Completed, s.name()+" has ended with status 0 before this boot"))
	case hasStarted && (s.cfg.Plan.Restart.AfterFailure || len(s.cfg.Plan.DependsOn) == 0):
		return s.start(&run{})
	case len(s.cfg.Plan.DependsOn) > 0: // as "docker compose start" does, because nothing would start it again
		s.rest(depend.Waiting, s.name()+" waits for other guests")
	default:
		return s.startFirst()
	}
	return nil
}

// Run returns when the program will not run any more. The outcome is nil if that calls for nothing.
func (s *Supervisor) Run() *Outcome {
	if s.Standing() == depend.Waiting {
		if o := s.startBehindOthers(); o != nil {
			return o
		}
	}
	for r := s.now().run; r != nil; r = s.now().run {
		if o := s.follow(r); o != nil {
			return o
		}
	}
	return nil
}

func (s *Supervisor) startBehindOthers() *Outcome {
	if err := s.cfg.Peers.Await(s.cfg.Plan.DependsOn, func(why string) {
		s.cfg.Say("%s", s.rest(depend.Waiting, s.name()+" "+why))
	}); err != nil {
		why := s.rest(depend.Unstartable, fmt.Sprintf("%s is not started: %v", s.name(), err))
		return &Outcome{Status: NotSetUp, Reason: why}
	}
	if hasStarted, err := started.isIn(s.cfg.Dir); err != nil {
		return Broken(err)
	} else if hasStarted {
		return s.start(&run{})
	}
	return s.startFirst()
}

func (s *Supervisor) startFirst() *Outcome {
	if p := s.cfg.Plan; len(p.DependsOn) > 0 || len(p.Health.Command) > 0 { // for others, all starts are alike
		if err := started.putIn(s.cfg.Dir); err != nil {
			return Broken(err)
		}
	}
	return s.start(&run{first: true})
}

func (s *Supervisor) start(r *run) *Outcome {
	if s.now().stopped {
		return nil
	}
	p, in := s.cfg.Plan, process.Starter(s.cfg.Table)
	var err error
	if r.group, err = cgroup.New(s.cfg.Table, p.Limits); err == nil {
		in = r.group
	} else if !errors.Is(err, cgroup.ErrLacking) || p.Restart != (plan.Restart{}) || p.Limits != (plan.Limits{}) {
		return Broken(err)
	}
	if r.Process, err = s.cfg.Start(in); errors.Is(err, unix.EIO) {
		return Broken(err)
	} else if err != nil { // Docker does not try again either
		return &Outcome{Status: process.StatusOf(err), Reason: s.rest(depend.Unstartable, err.Error())}
	}
	if r.begun = time.Now(); len(p.Health.Command) > 0 {
		r.monitor = &health.Monitor{
			Plan: p.Health, Ended: r.Done(), Say: s.cfg.Say, First: r.first,
			Probe: func() error { return health.Probe(p.Health, s.cfg.As, in) },
		}
		go r.monitor.Run()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.run = r
	return nil
}

// follow waits for the end of a run, and begins the next one if there is one.
func (s *Supervisor) follow(r *run) *Outcome {
	e := r.Wait()
	lasted, why := time.Since(r.begun), s.name()+" "+e.String()
	var probation, delay time.Duration

	s.mu.Lock()
	if r.killed {
		why = s.name() + " " + plan.Killed
	} else if e.Status != 0 && lasted < steady {
		probation = min(2*lasted+time.Second, steady)
	}
	restarts, stopped, due := s.backoff.restarts(e.Status != 0 || r.killed), s.stopped, s.hold
	if s.run, s.standing, s.why = nil, depend.Starting, why; restarts {
		delay = s.backoff.next(lasted)
	} else {
		s.backoff = backoff{Restart: s.cfg.Plan.Restart} // as for "docker start"
	}
	s.mu.Unlock()

	switch {
	case stopped:
		return nil
	case restarts:
		due = time.NewTimer(delay)
		s.cfg.Say("%s%s; it starts again in %s", strings.TrimPrefix(plan.Restarts, plan.Prefix), why, delay)
	case r.killed:
		s.cfg.Say("%s; it starts again when the fault ends", why)
	default:
		return s.finish(r, &Outcome{Status: e.Status, Signal: e.Signal, Reason: why})
	}
	s.cfg.Interrupt()
	if err := r.group.Remove(); err != nil {
		return Broken(fmt.Errorf("end the processes of %s: %w", s.name(), err))
	}
	<-due.C
	if err := s.cfg.Tidy(); err != nil {
		return Broken(err)
	}
	return s.start(&run{probation: probation})
}

// finish follows the last run. It does not wait for a disk after a failure, which has to be reported first.
func (s *Supervisor) finish(r *run, o *Outcome) *Outcome {
	if s.cfg.Plan.Restart.Stays {
		if err := r.group.Kill(); err != nil {
			s.cfg.Say("end the processes of %s: %v", s.name(), err)
		}
	}
	if o.Status != 0 {
		s.rest(depend.Failed, o.Reason)
		return o
	}
	if s.cfg.Plan.Restart.Once {
		unix.Sync() // its results, because it will not make them again
		if err := completed.putIn(s.cfg.Dir); err != nil {
			s.cfg.Say("%v", err)
		}
	}
	s.rest(depend.Completed, o.Reason)
	return o
}

// Signal sends a signal to the program alone, if it runs.
func (s *Supervisor) Signal(signal unix.Signal) {
	if r := s.now().run; r != nil {
		_ = unix.Kill(r.PID, signal) // it may just have ended
	}
}

// Stop prevents further starts, and leaves the program to the caller. It returns nil if that does not run.
func (s *Supervisor) Stop() *process.Process {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped = true; s.run == nil {
		return nil
	}
	return s.run.Process
}
