package compose

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
)

// word returns the nearest name that a cluster, guest or network can have, and that is not taken.
func word(name string, taken func(string) bool) string {
	stem := regexp.MustCompile(`[^a-z0-9]`).ReplaceAllString(strings.ToLower(name), "-")
	for n, ending := 2, ""; ; n++ {
		if w := cmp.Or(strings.Trim(stem[:min(len(stem), 63-len(ending))], "-"), "x") + ending; !taken(w) {
			return w
		}
		ending = fmt.Sprint("-", n)
	}
}

// scale settles the number of replicas, and sets aside the services that have none.
func (r *reading) scale() {
	r.guests = map[string][]string{}
	for name, s := range r.model.Services {
		n := r.flags.replicas().of(name, int64(s.GetScale()))
		switch {
		case n > maxReplicas:
			r.refuse(serviceKey(name), "has %d replicas, at most %d are allowed", n, maxReplicas)
			n = 1
		case n > 1 && s.ContainerName != "":
			r.refuse(serviceKey(name, "container_name"), "%d replicas cannot have one name", n)
		case n <= 0:
			r.model.DisabledServices[name] = s
			delete(r.model.Services, name)
		}
		r.guests[name] = make([]string, max(n, 0))
	}
}

// nameGuests names them after their services. DNS knows these names too, so none is one that leads to another service.
func (r *reading) nameGuests() {
	owners := map[string][]string{}
	for _, s := range r.model.Services {
		names := []string{s.Name, s.ContainerName, s.Hostname}
		for _, n := range s.Networks {
			names = append(names, orZero(n).Aliases...)
		}
		for _, name := range names {
			owners[strings.ToLower(name)] = append(owners[strings.ToLower(name)], s.Name)
		}
	}
	given := map[string]bool{}
	for _, service := range r.model.ServiceNames() {
		guests := r.guests[service]
		for i := range guests {
			wish := service
			if len(guests) > 1 {
				wish = fmt.Sprint(service, "-", i+1)
			}
			guests[i] = word(wish, func(w string) bool {
				return given[w] || w != service && slices.ContainsFunc(owners[w], func(o string) bool { return o != service })
			})
			given[guests[i]] = true
		}
	}
}

// aliases returns the names that Docker's DNS has for a replica on a network.
func (r *reading) aliases(s types.ServiceConfig, replica int, network string) []string {
	own := orZero(s.Networks[network])
	names := []string{fmt.Sprintf("%s-%s-%d", r.model.Name, s.Name, replica+1), s.ContainerName, s.Hostname}
	if own.UseServiceNameAlias == nil || *own.UseServiceNameAlias {
		names = append(names, s.Name)
	}
	for _, name := range names {
		names = append(names, name+"."+r.model.Networks[network].Name)
	}
	resolvable := regexp.MustCompile(`^[\w-]{1,63}(\.[\w-]{1,63})*$`)
	names = slices.DeleteFunc(names, func(name string) bool { return !resolvable.MatchString(name) })
	for _, name := range r.model.ServiceNames() {
		other := r.model.Services[name]
		for _, link := range other.Links {
			if to, alias, has := strings.Cut(link, ":"); has && to == s.Name && slices.Contains(networksOf(other), network) {
				names = append(names, alias)
			}
		}
	}
	return slices.Compact(append(names, own.Aliases...))
}

// checkLinks refuses a name that would have to mean different things to different services.
func (r *reading) checkLinks(s types.ServiceConfig) {
	for _, link := range s.Links {
		to, alias, has := strings.Cut(link, ":")
		for name, other := range r.model.Services {
			if has && alias != to && name != to && slices.ContainsFunc(networksOf(s), func(n string) bool {
				return slices.Contains(networksOf(other), n) && slices.Contains(r.aliases(other, 0, n), alias)
			}) {
				r.refuse(serviceKey(s.Name, "links").item(alias),
					"cannot work: %s has that name, too, and all services of a network get the same answers", name)
			}
		}
	}
}

func orZero[T any](p *T) (value T) {
	if p != nil {
		return *p
	}
	return value
}
