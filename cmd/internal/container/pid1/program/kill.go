package program

import (
	"errors"
	"time"

	"fermata/cmd/internal/container/pid1/cgroup"
	"fermata/vmm/guestagent"
)

var errNoProgram = errors.New("the container has no program")

// over reports whether the run has ended, or is about to. The caller holds Supervisor.mu.
func (r *run) over() bool {
	select {
	case <-r.Done():
		return true
	default:
		return r.killed
	}
}

// Killable says why Kill can never work in this guest.
func (s *Supervisor) Killable() error {
	if len(s.cfg.Plan.Command) == 0 {
		return errNoProgram
	}
	if r := s.now().run; r != nil && r.group == nil {
		return cgroup.ErrLacking
	}
	return nil
}

// Kill kills the program and all that it has started. Unless its policy restarts it, it stays down for a time.
func (s *Supervisor) Kill(down time.Duration) (k guestagent.Kill, _ error) {
	s.cfg.Table.Reap() // so that the fault does not cover up a crash just before it
	s.mu.Lock()
	defer s.mu.Unlock()
	switch r := s.run; {
	case r == nil || r.over() || s.stopped:
		return k, nil
	case r.group == nil:
		return k, cgroup.ErrLacking
	}
	s.cfg.Interrupt()
	if err := s.run.group.Kill(); err != nil {
		return k, err
	}
	if s.run.killed, k.Hit, k.Held = true, true, !s.backoff.restarts(true); k.Held {
		s.hold = time.NewTimer(down)
	}
	return k, nil
}

// Release ends the time for which Kill keeps the program down.
func (s *Supervisor) Release() {
	if hold := s.now().hold; hold != nil {
		hold.Reset(0)
	}
}
