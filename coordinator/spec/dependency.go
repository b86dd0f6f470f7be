package spec

import (
	"fmt"
	"slices"
	"strings"
)

// The conditions of a Dependency.
const (
	Started   = "started"
	Healthy   = "healthy"
	Completed = "completed" // its program has ended with status 0
)

// startNetwork joins containers that depend on each other and share no other network. It has no addresses.
const startNetwork = "depends-on"

// Dependency is another container, for which the first start of a container's program waits.
type Dependency struct {
	Guest     string
	Condition string
	Optional  bool // the program also starts if the other container fails
}

type fileDependency struct {
	Guest     string `yaml:"guest"`
	Condition string `yaml:"condition,omitempty"`
	Required  bool   `yaml:"required"`
}

func (p place) dependency() Dependency {
	f := p.fieldsWith("guest", "condition", "required")
	d := Dependency{Guest: f["guest"].word(), Condition: Started}
	if at, given := f["condition"]; given {
		d.Condition = at.oneOf(Started, Healthy, Completed)
	}
	d.Optional = f["required"].Given() && !f["required"].boolean()
	return d
}

// connectDependencies refuses those that can never be met, and gives the others a network on which to ask.
func (s *Spec) connectDependencies(entries map[string]place) {
	containers := map[string]*Guest{}
	for i, g := range s.Guests {
		if g.Container != nil {
			containers[g.Name] = &s.Guests[i]
		}
	}
	visited := map[string]bool{}
	var visit func(g *Guest, path []string)
	visit = func(g *Guest, path []string) {
		at := entries[g.Name]
		if i := slices.Index(path, g.Name); i >= 0 {
			at.problem("depends_on goes in a circle: %s, %s", strings.Join(path[i:], ", "), g.Name)
		}
		if visited[g.Name] {
			return
		}
		visited[g.Name] = true
		for _, d := range g.Container.DependsOn {
			switch other := containers[d.Guest]; {
			case other == nil:
				at.problem("depends_on: there is no container %s", clip(d.Guest))
			case d.Condition == Completed && other.Container.Restart == "":
				at.problem("depends_on: %s powers off when it has completed; give it restart: no", d.Guest)
			default:
				if !slices.ContainsFunc(g.NICs, func(n NIC) bool { return other.isOn(n.Network) }) {
					s.joinStartNetwork(at, g)
					s.joinStartNetwork(at, other)
				}
				visit(other, append(path, g.Name))
			}
		}
	}
	for i, g := range s.Guests {
		if g.Container != nil {
			visit(&s.Guests[i], nil)
		}
	}
}

func (g *Guest) isOn(network string) bool {
	return slices.ContainsFunc(g.NICs, func(n NIC) bool { return n.Network == network })
}

func (s *Spec) joinStartNetwork(at place, g *Guest) {
	if g.isOn(startNetwork) {
		return
	}
	if !slices.ContainsFunc(s.Networks, func(n Network) bool { return n.Name == startNetwork }) {
		written := at.in.root(fmt.Appendf(nil, "[{name: %s}]", startNetwork))
		s.Networks = append(s.Networks, decodeNetworks(written, s.Policies.Outside)...)
	}
	taken := slices.ContainsFunc(g.NICs, func(n NIC) bool { return n.Name == startNetwork })
	if taken || len(g.NICs) == maxNICs || len(s.Networks) > maxNetworks {
		at.problem("depends_on: %s shares no network with the other container, and has no room for one more", g.Name)
	}
	mac := generatedMAC(s.Name, g.Name, startNetwork)
	g.NICs = append(g.NICs, NIC{Name: startNetwork, Network: startNetwork, MAC: mac})
}
