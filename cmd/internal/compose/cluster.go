package compose

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

// replica is the part of a service that one guest runs.
type replica struct {
	types.ServiceConfig
	index int
}

// layout says what the networks and guests of the specification stand for, in their order.
type layout struct {
	networks []string
	replicas []replica
}

// cluster returns the specification, or nil after it has reported problems.
func (r *reading) cluster() (*spec.Spec, error) {
	if len(r.model.Services) == 0 {
		if profiles := r.model.DisabledServices.GetProfiles(); len(profiles) > 0 {
			slices.Sort(profiles)
			r.refuse(key{"services"}, "none would start; give --profile with one of: %s", strings.Join(profiles, ", "))
		} else {
			r.refuse(key{"services"}, "none would start")
		}
		return nil, nil
	}
	for _, profile := range r.model.Profiles {
		if profile != "*" && !slices.Contains(r.model.AllServices().GetProfiles(), profile) {
			r.warn(key{"services"}, "none has the profile %s", profile)
		}
	}
	r.nameGuests()
	l, outline := r.outline()
	s, err := spec.Stored("", outline)
	if err != nil {
		return nil, r.blame(l, nil, err)
	}
	for i, name := range l.networks {
		r.network(name, &s.Networks[i])
	}
	chooseSubnets(s.Networks)
	for i, one := range l.replicas {
		r.guest(one.ServiceConfig, &s.Guests[i])
		r.connect(one.ServiceConfig, one.index, s.Guests[i].NICs)
		r.checkLoginPort(one.ServiceConfig)
		r.checkLinks(one.ServiceConfig)
		r.checkServers(one.ServiceConfig, s.Networks)
	}
	for i, name := range l.networks {
		r.allot(name, s.Networks[i], s.Guests)
	}
	r.checkSharing(l.replicas)
	r.publish(l.replicas, s.Guests)
	written, err := s.Encode()
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	checked, err := spec.Stored("", written)
	return checked, r.blame(l, s, err)
}

// outline returns a specification with nothing but names, so that package spec gives it the defaults.
func (r *reading) outline() (l layout, text []byte) {
	var words []string // of l.networks
	text = fmt.Appendf(nil, "name: %q\nguests:\n", word(r.model.Name, func(string) bool { return false }))
	for _, name := range r.model.ServiceNames() {
		s, cards := r.model.Services[name], ""
		for _, n := range networksOf(s) {
			i := slices.IndexFunc(l.networks, func(o string) bool { // Docker goes by the key name
				return cmp.Or(r.model.Networks[o].Name, o) == cmp.Or(r.model.Networks[n].Name, n)
			})
			if i < 0 {
				i, l.networks = len(words), append(l.networks, n)
				words = append(words, word(n, func(w string) bool { return slices.Contains(words, w) }))
			}
			cards += fmt.Sprintf("{network: %q}, ", words[i])
		}
		for i, guest := range r.guests[name] {
			l.replicas = append(l.replicas, replica{s, i})
			text = fmt.Appendf(text, "- {name: %q, memory: 1GiB, container: image, nics: [%s]}\n", guest, cards)
		}
	}
	text = append(text, "networks:\n"...)
	for _, w := range words {
		text = fmt.Appendf(text, "- {name: %q}\n", w)
	}
	return l, text
}

// origins has the keys of Compose from which one of a guest can come, unless the names are equal.
var origins = map[string]string{
	"command": "entrypoint", "args": "command", "env": "environment env_file", "dir": "working_dir",
	"disk": "storage_opt", "stop_timeout": "stop_grace_period", "health": "healthcheck", "groups": "group_add",
	"mounts": "volumes tmpfs configs secrets", "nics": "networks mac_address links", "restart": "restart deploy",
	"limits": "mem_limit cpus cpu_quota pids_limit deploy", "memory": "mem_limit mem_reservation deploy",
	"vcpus": "cpus cpu_quota deploy",
}

// blame reports the problems of a specification at the lines that have caused them. s is nil for the outline.
func (r *reading) blame(l layout, s *spec.Spec, err error) error {
	problems, listed := errors.AsType[*spec.Problems](err)
	if !listed {
		return err
	}
	form := regexp.MustCompile(`^(guests|networks)\[(\d+)\](?:\.container)?\.?(\w*)(?:\[(\d+)\])?\.?(.*)`)
	for _, p := range problems.List {
		m := form.FindStringSubmatch(p.Path)
		if m == nil {
			r.refuse(key{strings.Replace(cmp.Or(p.Path, "guests"), "guests", "services", 1)}, "%s", p.Text)
			continue
		}
		i, _ := strconv.Atoi(m[2])    // it has only digits
		item, _ := strconv.Atoi(m[4]) // there may be none
		switch field, rest := m[3], m[5]; {
		case m[1] == "networks":
			r.refuse(key{"networks", l.networks[i]}, "%s", p.Text)
		case field == "cpu":
			return fault.New(fault.Invalid, "--service-cpu: %s", p.Text)
		case field == "nics" && rest == "address":
			name := networksOf(l.replicas[i].ServiceConfig)[item]
			r.refuse(serviceKey(l.replicas[i].Name, "networks", name, "ipv4_address"), "%s", p.Text)
		case field == "mounts" && s != nil:
			r.refuse(r.origin(l.replicas[i].Name, field).item(s.Guests[i].Container.Mounts[item].Target), "%s", p.Text)
		case field == "ulimits" || field == "sysctls" || field == "health":
			r.refuse(r.origin(l.replicas[i].Name, field).to(rest), "%s", p.Text)
		default:
			r.refuse(r.origin(l.replicas[i].Name, field), "%s", p.Text)
		}
	}
	return nil
}

func (r *reading) origin(service, field string) key {
	for name := range strings.FieldsSeq(cmp.Or(origins[field], field)) {
		if r.find(serviceKey(service, name)) != r.find(serviceKey(service)) {
			return serviceKey(service, name)
		}
	}
	return serviceKey(service)
}
