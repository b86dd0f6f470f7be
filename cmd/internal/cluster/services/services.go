// Package services waits until the containers that a cluster runs as services are ready.
package services

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/access"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/remote"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// forbearance is how long a service may be unhealthy. Docker allows nothing, but the times of a health check are meant
// for a faster machine than an emulated one.
const forbearance = time.Minute

// settling is how long a program must keep running if nothing else shows that it is well. Most find a mistake in their
// settings within that time.
const settling = 5 * time.Second

// service is a container whose guest outlives its program, so that a login proves little.
type service struct {
	access.Guest
	ports         []string // one of them should listen, unless it has a health check
	session       *access.Session
	ready, failed bool
	runsSince     time.Time // when it was first seen to run without a health check or ports
	said          string    // by its last check
	wellAt        time.Time // when it was last not known to be unhealthy, or deaf at its ports
}

// Set has the services of a cluster.
type Set []*service

// Of returns those of a specification whose containers have not become guests yet.
func Of(s *spec.Spec) (all Set) {
	for _, g := range s.Guests {
		if g.Container != nil && g.Container.Restart != "" && s.HasLogin(g) {
			one := &service{Guest: access.Guest{Cluster: s.Name, Name: g.Name}, said: "it has not answered"}
			for _, p := range g.Container.Ports {
				if p.Protocol != "udp" {
					one.ports = append(one.ports, fmt.Sprint(p.Target))
				}
			}
			all = append(all, one)
		}
	}
	return all
}

func (s *service) check(ctx context.Context, conn *remote.Conn) {
	var out strings.Builder
	var status int
	var err error
	if s.session == nil {
		s.session, err = access.Login(ctx, conn, s.Guest, "")
	}
	if err == nil {
		line := access.Quote(append([]string{plan.Init, plan.HealthArgument}, s.ports...)...)
		status, err = s.session.Run(ctx, line, nil, &out, nil)
	}
	switch {
	case ctx.Err() != nil:
	case err != nil:
		s.ready, s.said = false, text.OneLine(err)
		s.logOut()
	default:
		s.ready, s.said = status == plan.HealthGood, strings.ReplaceAll(strings.TrimSpace(out.String()), "\n", ": ")
		if s.ready && len(s.ports) == 0 && strings.HasSuffix(s.said, plan.Unchecked) {
			s.runsSince = cmp.Or(s.runsSince, time.Now())
			s.ready = time.Since(s.runsSince) > settling
		}
		if status == plan.HealthNoPort && !s.wellAt.IsZero() {
			if time.Since(s.wellAt) > forbearance { // it may never listen, and Docker would not wait for that
				s.ports = nil
			}
			return
		}
		if !strings.HasPrefix(s.said, plan.Unhealthy) || s.wellAt.IsZero() {
			s.wellAt = time.Now()
		}
		s.failed = status == plan.HealthFailed || time.Since(s.wellAt) > forbearance
	}
}

func (s *service) logOut() {
	if s.session != nil {
		_ = s.session.Close() // it has changed nothing
		s.session = nil
	}
}

// Await waits until all are healthy or have completed, as "docker compose up --wait" does.
func (all Set) Await(parent context.Context, conn *remote.Conn, until time.Time, onReady func(access.Guest)) error {
	ctx, cancel := context.WithDeadline(parent, until)
	defer cancel()
	for _, s := range all {
		defer s.logOut()
	}
	waits, failed := func(s *service) bool { return !s.ready }, func(s *service) bool { return s.failed }
	for len(all) > 0 {
		last := !slices.ContainsFunc(all, waits) // the first may have failed while the others started
		for _, s := range all {
			if was := s.ready; last || !was {
				if s.check(ctx, conn); s.ready && !was {
					onReady(s.Guest)
				}
			}
		}
		switch waiting := slices.ContainsFunc(all, waits); {
		case parent.Err() != nil:
			return context.Cause(parent)
		case slices.ContainsFunc(all, failed):
			return all.describe(failed, "has failed")
		case !waiting && last:
			return nil
		case waiting && wait.For(ctx, time.Second) != nil && parent.Err() == nil:
			return fault.Wrap(fault.Deadline, all.describe(waits, "is not ready in time"), "")
		}
	}
	return nil
}

func (all Set) describe(concerned func(*service) bool, state string) error {
	var each []string
	for _, s := range all {
		if concerned(s) {
			each = append(each, fmt.Sprintf("service %s %s: %s", s.Name, state, text.Shown(text.Clip(s.said, 300))))
		}
	}
	return fault.WithHint(errors.New("it keeps running, but "+strings.Join(each, "; ")),
		"for a service's output, use fermata cluster console "+all[0].Cluster+
			" "+all[slices.IndexFunc(all, concerned)].Name)
}
