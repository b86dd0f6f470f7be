package publish

import (
	"cmp"
	"fmt"
	"net"
	"strconv"

	"fermata/coordinator/spec"
)

// The protocols.
const (
	TCP = "tcp"
	UDP = "udp"
)

// Port is a port of this machine that leads to one of a guest. Checkpoints store it as JSON.
type Port struct {
	Guest     string
	Service   string // of a Compose file; may be empty
	HostIP    string // empty: 127.0.0.1, and ::1 if this machine has it
	Published uint16 // 0: any free one
	Target    uint16
	Protocol  string // empty: TCP

	coordinator string // to which it leads instead of a guest
}

// Of returns the ports of a specification whose containers have not been resolved.
func Of(s *spec.Spec) (all []Port) {
	for _, g := range s.Guests {
		if g.Container == nil {
			continue
		}
		for _, p := range g.Container.Ports {
			all = append(all, Port{
				Guest: g.Name, Service: g.Container.Service, HostIP: p.HostIP,
				Published: uint16(p.Published), Target: uint16(p.Target), Protocol: cmp.Or(p.Protocol, TCP),
			})
		}
	}
	return all
}

// Local returns HOST:PORT on this machine.
func (p Port) Local() string {
	return net.JoinHostPort(cmp.Or(p.HostIP, "127.0.0.1"), strconv.Itoa(int(p.Published)))
}

// failure names the port in an error.
func (p Port) failure(err error) error {
	if p.coordinator != "" {
		return fmt.Errorf("lead to coordinator %s: %w", p.coordinator, err)
	}
	return fmt.Errorf("publish port %d/%s of %s: %w", p.Target, cmp.Or(p.Protocol, TCP), p.Guest, err)
}
