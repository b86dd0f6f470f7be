package harness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/verdict"
	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// Equip makes the containers of a specification take assertions and run test commands.
func Equip(s *spec.Spec) {
	for i, g := range s.Guests {
		c := *g.Container // guests may share it
		for _, ours := range []string{testimony.DirVariable, testimony.FileVariable} {
			name := ours[:strings.IndexByte(ours, '=')+1]
			c.Env = slices.DeleteFunc(slices.Clone(c.Env), func(v string) bool { return strings.HasPrefix(v, name) })
			c.Env = append(c.Env, ours)
		}
		s.Guests[i].Container = &c
	}
}

// AwaitSetup waits until a program has reported setup_complete. It refuses a harness that cannot work.
func (s *Session) AwaitSetup(ctx context.Context) error {
	if err := s.survey(ctx, ""); err != nil {
		return err
	}
	deadline := time.Now().Add(s.Timeout)
	if err := wait.Until(ctx, beat/2, func() (bool, error) {
		if s.collect(ctx); len(s.doubts) > 0 {
			return false, fault.New(fault.Unavailable, "%s", s.doubts[0])
		}
		is, err := s.isSetUp()
		if !is && err == nil && time.Now().After(deadline) {
			err = fault.New(fault.Deadline, "no container has reported setup_complete within %s", s.Timeout)
		}
		return is, err
	}); err != nil {
		return err
	}
	return s.ask(ctx, testimony.Order{Sync: true})
}

// isSetUp returns an error for what would keep each trial from a verdict, and for a violation that none would see.
func (s *Session) isSetUp() (is bool, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range s.guests {
		for _, e := range g.ledger.entries {
			var problem string
			switch is = is || e.Kind == testimony.SetUp; {
			case e.Kind == testimony.Doubt:
				problem = fmt.Sprintf("guest %s: %s", g.name, e.Reason)
			case e.Kind == testimony.Violated && (g.booted || !g.obeyed):
				problem = verdict.Describe("assertion", e.Name, g.name, e.Reason) + ", before the guest ended"
			default:
				continue
			}
			return false, fault.New(fault.Invalid, "%s", text.Shown(problem))
		}
	}
	return is, nil
}
