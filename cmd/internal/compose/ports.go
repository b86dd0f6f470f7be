package compose

import (
	"cmp"
	"fmt"
	"strings"

	"fermata/coordinator/spec"
)

// loginPort belongs to the init of a guest.
const loginPort = 22

// ports returns those of a replica. Of a range on the host, each replica takes the next one.
func (r *reading) ports(one replica) (all []spec.Port) {
	for _, p := range one.Ports {
		at := serviceKey(one.Name, "ports").item(fmt.Sprint(p.Target))
		port := spec.Port{HostIP: p.HostIP, Target: p.Target, Protocol: strings.ToLower(p.Protocol)}
		first, last, _ := strings.Cut(cmp.Or(p.Published, "0"), "-")
		if port.Published = r.number(at, first, 10); port.Published != 0 {
			port.Published += uint32(one.index)
		}
		switch {
		case port.Published > r.number(at, cmp.Or(last, first), 10):
			r.refuse(at, "%s is not enough for %d replicas; give a range, or no port of the host", p.Published,
				len(r.guests[one.Name]))
		case port.Target == loginPort && port.Protocol == "tcp":
			r.refuse(at, "cannot work: a guest serves the logins of Fermata on this port")
		default:
			all = append(all, port)
		}
	}
	return all
}

// checkPorts refuses a port of the host that two services want.
func (r *reading) checkPorts(guests []spec.Guest) {
	owners := map[spec.Port]string{}
	for _, g := range guests {
		for _, p := range g.Container.Ports {
			at := serviceKey(g.Container.Service, "ports").item(fmt.Sprint(p.Target))
			if p.Target = 0; owners[p] != "" && p.Published != 0 {
				r.refuse(at, "%s has port %d of the host already", owners[p], p.Published)
			}
			owners[p] = g.Container.Service
		}
	}
}
