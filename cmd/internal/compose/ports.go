package compose

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"fermata/coordinator/spec"
)

// publish gives the guests their ports. One with a range on the host gets the first that the project leaves free.
func (r *reading) publish(replicas []replica, guests []spec.Guest) {
	owners := map[spec.Port]string{} // by ports without a target
	for _, ranges := range []bool{false, true} {
		for i, one := range replicas {
			for _, p := range one.Ports {
				first, last, isRange := strings.Cut(cmp.Or(p.Published, "0"), "-")
				if isRange != ranges {
					continue
				}
				at := serviceKey(one.Name, "ports").item(fmt.Sprint(p.Target))
				port := spec.Port{HostIP: p.HostIP, Published: r.number(at, first, 10), Protocol: strings.ToLower(p.Protocol)}
				for end := r.number(at, cmp.Or(last, first), 10); owners[port] != "" && port.Published < end; {
					port.Published++
				}
				if owners[port] != "" {
					r.refuse(at, "%s has port %d of the host already", owners[port], port.Published)
				} else if port.Published != 0 {
					owners[port] = guests[i].Name
				}
				port.Target = p.Target
				guests[i].Container.Ports = append(guests[i].Container.Ports, port)
			}
		}
	}
}

// checkLoginPort refuses a service whose clients would reach the init of its guest.
func (r *reading) checkLoginPort(s types.ServiceConfig) {
	const why = "cannot work: a guest serves the logins of Fermata on this port"
	for _, p := range s.Ports {
		if p.Target == 22 && strings.EqualFold(p.Protocol, "tcp") {
			r.refuse(serviceKey(s.Name, "ports").item("22"), why)
		}
	}
	for _, p := range s.Expose {
		if p == "22" || p == "22/tcp" {
			r.refuse(serviceKey(s.Name, "expose").item("22"), why)
		}
	}
}
