package compose

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"fermata/coordinator/spec"
)

const (
	usualMemory = 512 << 20
	// kernelMemory is what a guest needs beside its program, apart from the tables that grow with its size.
	kernelMemory = 128 << 20
	sizeStep     = 2 << 20
	dockerShm    = 64 << 20
)

// guest describes the machine and the program of a replica.
func (r *reading) guest(s types.ServiceConfig, g *spec.Guest) {
	c := g.Container
	c.Service, c.Image, c.Env = s.Name, r.image(s), r.environment(s)
	c.User, c.Groups, c.Dir, c.Hostname = s.User, s.GroupAdd, s.WorkingDir, s.Hostname
	c.NoTerminal, c.StopSignal, c.Restart = !s.Tty && !s.StdinOpen, s.StopSignal, restartOf(s)
	if len(s.Command) > 0 { // Docker takes an empty one for none
		c.Args = s.Command
	}
	if len(s.Entrypoint) > 0 && !slices.Equal(s.Entrypoint, []string{""}) {
		c.Command = s.Entrypoint
	} else {
		c.NoEntrypoint = s.Entrypoint != nil
	}
	if s.StopGracePeriod != nil {
		c.StopTimeout = max(time.Duration(*s.StopGracePeriod), time.Second)
	}
	c.Health, c.DependsOn = r.health(s), r.dependencies(s)
	c.Mounts, c.ReadOnly, c.ShmBytes = r.mounts(s), s.ReadOnly, uint64(cmp.Or(s.ShmSize, dockerShm))
	c.ExtraHosts = r.extraHosts(s)
	c.Sysctls, c.Ulimits, c.Limits = s.Sysctls, ulimitsOf(s.Ulimits), limitsOf(s)
	if size, given := s.StorageOpt["size"]; given {
		c.DiskBytes = wholeSteps(r.size(serviceKey(s.Name, "storage_opt", "size"), size))
	}

	g.MemoryBytes = wholeSteps(uint64(r.flags.memory().of(s.Name, memoryOf(s))))
	g.VCPUs = uint32(r.flags.vcpus().of(s.Name, max(int64(math.Ceil(c.Limits.CPUs)), 1)))
	if r.flags.CPU != "" {
		g.CPU, g.OpenCPU = r.flags.CPU, false
	}
}

func wholeSteps(bytes uint64) uint64 { return (bytes + sizeStep - 1) / sizeStep * sizeStep }

func (r *report) size(at key, s string) uint64 {
	var n types.UnitBytes
	if err := n.DecodeMapstructure(s); err != nil || n < 0 {
		r.refuse(at, "%q is not a size, such as 64m", s)
		return 0
	}
	return uint64(n)
}

// memoryOf lets the program reach its limit before the guest runs short.
func memoryOf(s types.ServiceConfig) int64 {
	withKernel := func(program int64) int64 { return program + program/16 + kernelMemory }
	if limit := limitsOf(s).MemoryBytes; limit > 0 {
		return withKernel(int64(limit))
	}
	reserved := cmp.Or(orZero(orZero(s.Deploy).Resources.Reservations).MemoryBytes, s.MemReservation)
	return max(withKernel(int64(reserved)), usualMemory)
}

func limitsOf(s types.ServiceConfig) spec.Limits {
	const usualPeriod = 100_000 // microseconds
	deploy := orZero(orZero(s.Deploy).Resources.Limits)
	quota := float64(s.CPUQuota) / float64(cmp.Or(s.CPUPeriod, usualPeriod))
	cpus := cmp.Or(float64(deploy.NanoCPUs), float64(s.CPUS), quota)
	return spec.Limits{ // -1 means none
		MemoryBytes: uint64(max(cmp.Or(deploy.MemoryBytes, s.MemLimit), 0)),
		CPUs:        math.Round(max(cpus, 0)*usualPeriod) / usualPeriod,
		PIDs:        uint32(min(max(cmp.Or(deploy.Pids, s.PidsLimit), 0), math.MaxUint32)),
	}
}

func ulimitsOf(given map[string]*types.UlimitsConfig) map[string]spec.Ulimit {
	all := map[string]spec.Ulimit{}
	for name, limit := range given {
		u := orZero(limit)
		all[name] = spec.Ulimit{Soft: int64(cmp.Or(u.Soft, u.Single)), Hard: int64(cmp.Or(u.Hard, u.Single))}
	}
	return all
}

func restartOf(s types.ServiceConfig) string {
	switch p := orZero(s.Deploy).RestartPolicy; {
	case p == nil:
		return cmp.Or(s.Restart, spec.RestartNo)
	case p.Condition == "none" || p.Condition == "":
		return spec.RestartNo
	case p.Condition == "any":
		return spec.RestartAlways
	case p.Condition == spec.RestartOnFailure && p.MaxAttempts != nil:
		return fmt.Sprint(p.Condition, ":", *p.MaxAttempts)
	default:
		return p.Condition
	}
}

func (r *reading) health(s types.ServiceConfig) spec.Health {
	h := orZero(s.HealthCheck)
	if len(h.Test) > 0 && !slices.Contains([]string{"CMD", "CMD-SHELL", "NONE"}, h.Test[0]) {
		r.refuse(serviceKey(s.Name, "healthcheck", "test"), "a list begins with CMD, CMD-SHELL or NONE")
	}
	if h.Disable {
		return spec.Health{Test: []string{"NONE"}}
	}
	span := func(d *types.Duration) time.Duration { return time.Duration(orZero(d)) }
	return spec.Health{
		Test: h.Test, Interval: span(h.Interval), Timeout: span(h.Timeout),
		Retries:     uint32(min(orZero(h.Retries), math.MaxInt32)),
		StartPeriod: span(h.StartPeriod), StartInterval: span(h.StartInterval),
	}
}

var conditions = map[string]string{
	types.ServiceConditionStarted:               spec.Started,
	types.ServiceConditionHealthy:               spec.Healthy,
	types.ServiceConditionCompletedSuccessfully: spec.Completed,
}

func (r *reading) dependencies(s types.ServiceConfig) (all []spec.Dependency) {
	for _, name := range slices.Sorted(maps.Keys(s.DependsOn)) {
		d, at := s.DependsOn[name], serviceKey(s.Name, "depends_on", name)
		guests, starts := r.guests[name]
		switch other, exists := r.model.DisabledServices[name]; {
		case !starts && !exists:
			r.refuse(at, "there is no such service")
		case !starts && d.Required:
			r.refuse(at, "starts only with --profile %s", strings.Join(other.Profiles, " or "))
		}
		for _, guest := range guests {
			all = append(all, spec.Dependency{Guest: guest, Condition: conditions[d.Condition], Optional: !d.Required})
		}
	}
	return all
}

func (r *reading) extraHosts(s types.ServiceConfig) (all []string) {
	for _, name := range slices.Sorted(maps.Keys(s.ExtraHosts)) {
		for _, address := range s.ExtraHosts[name] {
			if address == "host-gateway" {
				r.warn(serviceKey(s.Name, "extra_hosts").item(name), "has no effect: a guest cannot connect to this machine")
			} else {
				all = append(all, name+"="+address)
			}
		}
	}
	return all
}
