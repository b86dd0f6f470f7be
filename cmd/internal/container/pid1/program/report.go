package program

import (
	"time"

	"fermata/cmd/internal/container/pid1/depend"
	"fermata/cmd/internal/container/pid1/health"
	"fermata/cmd/internal/container/plan"
)

// Standing is the answer to other guests.
func (s *Supervisor) Standing() depend.Standing {
	now := s.now()
	switch {
	case now.run == nil:
		return now.standing
	case now.run.monitor == nil:
		return depend.Unchecked
	}
	return [...]depend.Standing{
		health.Starting: depend.Starting, health.Healthy: depend.Healthy, health.Unhealthy: depend.Unhealthy,
	}[now.run.monitor.State()]
}

// Examine runs the health check now.
func (s *Supervisor) Examine() health.Report {
	now := s.now()
	r := now.run
	if r == nil {
		return now.report()
	}
	var failure error
	if r.monitor != nil {
		failure = r.monitor.Check()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case r.over():
		return health.Report{Status: plan.HealthNotYet, Reason: s.name() + " has just ended"}
	case failure != nil && r.monitor.State() == health.Unhealthy:
		return health.Report{Status: plan.HealthNotYet, Reason: plan.Unhealthy, Detail: failure.Error()}
	case failure != nil:
		return health.Report{Status: plan.HealthNotYet, Reason: s.name() + " is not healthy yet", Detail: failure.Error()}
	case r.monitor != nil:
		return health.Report{Reason: s.name() + " runs, and passes its health check"}
	case time.Since(r.begun) < r.probation: // a program that fails again and again also runs at times
		return health.Report{Status: plan.HealthNotYet, Reason: now.why + ", and has only just been started again"}
	}
	return health.Report{Reason: s.name() + plan.Unchecked, Unchecked: true}
}

// report is for a program that does not run.
func (s state) report() health.Report {
	switch s.standing {
	case depend.Completed:
		return health.Report{Reason: s.why, Completed: true}
	case depend.Unchecked:
		return health.Report{Reason: s.why, Unchecked: true}
	case depend.Failed, depend.Unstartable:
		return health.Report{Status: plan.HealthFailed, Reason: s.why}
	default:
		return health.Report{Status: plan.HealthNotYet, Reason: s.why}
	}
}
