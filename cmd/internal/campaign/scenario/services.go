package scenario

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/publish"
	"fermata/coordinator/spec"
)

// The times that the services of a Compose file get to become healthy. They may be emulated, and wait for each other.
const firstHealth, laterHealth = 15 * time.Minute, 5 * time.Minute

// services has the guests of each service of a Compose file.
type services map[string][]string

// expand replaces the names of services by those of their guests.
func (s services) expand(names []string) (all []string) {
	for _, name := range names {
		if guests := s[name]; guests != nil && name != All && name != Match {
			all = append(all, guests...)
		} else {
			all = append(all, name)
		}
	}
	return all
}

// ParseFor is Parse for a file whose specification is known. Targets may then name services, and trials wait for those
// to be healthy.
func ParseFor(src Source, s *spec.Spec) (*File, error) {
	byName, guests, chores := services{}, []string{}, []string{}
	for _, g := range s.Guests {
		if g.Container != nil && g.Container.Service != "" {
			byName[g.Container.Service], guests = append(byName[g.Container.Service], g.Name), append(guests, g.Name)
			if c := g.Container; len(c.Ports) == 0 && len(c.Health.Test) == 0 && c.Restart == spec.RestartNo {
				chores = append(chores, g.Name)
			}
		}
	}
	f, err := parse(src, byName)
	if err != nil {
		return nil, err
	}
	if f.Ports, f.Services, f.chores = publish.Of(s), guests, chores; len(guests) > 0 {
		f.Ready = slices.Insert(f.Ready, 0, f.Health(firstHealth))
		f.Heal = append(f.Heal, f.Health(laterHealth)) // the file's own steps may bring a service back
		f.aim(f.guess())
	}
	return f, nil
}

// Health returns the step that passes if the services are healthy. One without a health check must listen on one of the
// ports that it publishes, unless the file has its own way to tell when it is ready.
func (f *File) Health(timeout time.Duration) Step {
	script := "case $FERMATA_GUEST in"
	for _, guest := range f.Services {
		var ports []string
		for _, p := range f.Ports {
			if p.Guest == guest && p.Protocol != "udp" && !f.ownReady {
				ports = append(ports, fmt.Sprint(p.Target))
			}
		}
		script += fmt.Sprintf(" %s) set -- %s;;", guest, strings.Join(ports, " "))
	}
	script += " esac; exec " + plan.Init + " " + plan.HealthArgument + ` "$@"`
	return Step{
		Name: "wait for healthy services", In: Target{Names: f.Services}, Run: script, Timeout: timeout,
		Hopeless: plan.HealthFailed,
	}
}
