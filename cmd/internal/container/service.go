package container

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"time"

	"fermata/cmd/internal/container/bound"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/container/source"
	"fermata/coordinator/spec"
	"fermata/internal/ulimitname"
	"fermata/protocol/fault"
)

// The defaults of a health check are those in Docker's daemon/health.go.
const (
	healthInterval, healthTimeout = 30 * time.Second, 30 * time.Second
	healthStartInterval           = 5 * time.Second
	healthRetries                 = 3
)

// planService adds what a container has in common with a service of Compose.
func planService(p *plan.Plan, c *spec.Container, image source.Service) error {
	if p.Use != plan.Service && (len(c.DependsOn) > 0 || c.ReadOnly) {
		return fault.New(fault.Invalid, "in a batch job, it can have neither depends_on nor read_only")
	}
	policy, limit := c.RestartPolicy()
	always := policy == spec.RestartAlways || policy == spec.RestartUnlessStopped
	p.Restart = plan.Restart{
		AfterSuccess: always, AfterFailure: always || policy == spec.RestartOnFailure, Limit: limit,
		Stays: policy != "" && p.Use == plan.Service,
	}
	p.Restart.Once = p.Restart.Stays && len(c.Ports) == 0 // a server has never done its work
	p.Health, p.Mounts = healthOf(c.Health, image), mountsOf(c, image)
	for _, d := range c.DependsOn {
		p.DependsOn = append(p.DependsOn,
			plan.Dependency{Guest: d.Guest, Condition: plan.Condition(d.Condition), Optional: d.Optional})
	}
	for _, name := range slices.Sorted(maps.Keys(c.Ulimits)) {
		resource, _ := ulimitname.Parse(name) // the specification is valid
		u := c.Ulimits[name]                  // -1 becomes RLIM_INFINITY
		p.Ulimits = append(p.Ulimits, plan.Ulimit{Name: name, Resource: resource, Soft: uint64(u.Soft), Hard: uint64(u.Hard)})
	}
	p.Hostname, p.ExtraHosts, p.Sysctls, p.ShmBytes = c.Hostname, c.ExtraHosts, c.Sysctls, c.ShmBytes
	p.ReadOnly, p.Groups, p.Limits = c.ReadOnly, c.Groups, plan.Limits(c.Limits)
	return nil
}

func healthOf(own spec.Health, image source.Service) plan.Health {
	its := image.Health
	h := plan.Health{
		Interval:      cmp.Or(own.Interval, max(its.Interval, 0), healthInterval),
		Timeout:       cmp.Or(own.Timeout, max(its.Timeout, 0), healthTimeout),
		Retries:       cmp.Or(int(own.Retries), max(its.Retries, 0), healthRetries),
		StartPeriod:   cmp.Or(own.StartPeriod, its.StartPeriod),
		StartInterval: cmp.Or(own.StartInterval, max(its.StartInterval, 0), healthStartInterval),
	}
	test, shell := own.Test, image.Shell
	if len(test) == 0 {
		test = its.Test
	}
	if len(shell) == 0 {
		shell = []string{"/bin/sh", "-c"}
	}
	switch {
	case len(test) < 2:
	case test[0] == "CMD":
		h.Command = test[1:]
	case test[0] == "CMD-SHELL":
		h.Command = slices.Concat(shell, test[1:])
	}
	return h
}

// mountsOf gives names that stay on the guest's disk, where the init of a later release must find them.
func mountsOf(c *spec.Container, image source.Service) (all []plan.Mount) {
	mounts := slices.Clone(c.Mounts)
	for _, target := range image.Volumes {
		target = path.Join("/", target)
		taken := target == "/" || slices.ContainsFunc(mounts, func(m spec.Mount) bool { return m.Target == target })
		if !taken && (c.Service != "" || c.ReadOnly) { // any other container can simply write there
			mounts = append(mounts, spec.Mount{Type: spec.MountVolume, Target: target})
		}
	}
	binds := 0
	for i, m := range mounts {
		name := fmt.Sprint("unnamed-", i)
		if m.Type == spec.MountBind {
			name, binds = bound.Name(binds), binds+1
		} else if m.Source != "" {
			name = "volume-" + m.Source
		}
		all = append(all, plan.Mount{
			Type: plan.MountType(m.Type), Name: name, Target: m.Target, ReadOnly: m.ReadOnly, NoCopy: m.NoCopy,
			Exec: m.Exec, SizeBytes: m.SizeBytes, Mode: m.Mode, UID: m.UID, GID: m.GID,
		})
	}
	return all
}
