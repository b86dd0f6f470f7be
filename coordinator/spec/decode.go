package spec

import (
	"cmp"
	"fmt"
	"slices"

	"fermata/protocol/fault"
	"fermata/protocol/outside"
)

// Decode decodes and checks a specification. name is the file name for error messages. A guest
// without a machine type or CPU model gets a fixed one, and so does a network without an MTU. Read,
// Sent and Stored leave those open.
//
// On error, the class is invalid, and errors.As finds a *Problems that lists everything
// that is wrong.
func Decode(name string, data []byte) (*Spec, error) {
	s, err := decodeWhole(&reading{file: name}, data)
	if err == nil {
		s.fixDefaults()
	}
	return s, err
}

func decodeWhole(in *reading, data []byte) (*Spec, error) {
	s, err := decode(in, data)
	if err != nil {
		return nil, err
	}
	// A valid file must also have a canonical form that can be sent and stored.
	if _, err := s.Encode(); err != nil {
		in.Add(1, "", "%v", err)
		return nil, in.err()
	}
	return s, nil
}

func decode(in *reading, data []byte) (s *Spec, err error) {
	if s = decodeSpec(in.root(data)); in.Count > 0 {
		return nil, in.err()
	}
	return s, nil
}

// Notices returns one line for each key of a valid file that has a newer name, and for each value that
// Decode has raised.
//
// Deprecated: Read returns the notices together with the specification.
func Notices(file string, data []byte) []string {
	in := &reading{file: file}
	_, _ = decode(in, data) // Decode reports the problems
	return in.notices
}

// Stored decodes the specification that the coordinator has stored for a cluster. On error
// (corrupt) the record is damaged.
func Stored(cluster string, canonical []byte) (*Spec, error) {
	s, err := decode(&reading{file: cluster}, canonical)
	if err != nil {
		return nil, fault.Wrap(fault.Corrupt, err, "stored specification of cluster %s", cluster)
	}
	return s, nil
}

// Sent decodes and checks the specification in a request, and also returns its canonical form.
func Sent(yaml []byte) (s *Spec, canonical []byte, err error) {
	switch n := len(yaml); {
	case n == 0:
		return nil, nil, fault.New(fault.Invalid, "specification: missing")
	case n > MaxBytes:
		return nil, nil, fault.New(fault.Invalid, "specification: %d bytes, at most %d", n, MaxBytes)
	}
	if s, err = decodeWhole(&reading{file: "specification"}, yaml); err != nil {
		return nil, nil, err
	}
	if err := s.refuseContainers(); err != nil {
		return nil, nil, err
	}
	// Relative paths would refer to the working directory of this process.
	if err := s.RequireAbsolutePaths(); err != nil {
		return nil, nil, fault.Wrap(fault.Invalid, err, "")
	}
	canonical, err = s.Encode()
	return s, canonical, err
}

// missing reports a required key that is missing.
func missing(in place, key string) { in.problem("%s is missing", key) }

func decodeSpec(root place) *Spec {
	f, ok := root.fields("name", "networks", "defaults", "guests", "placement", "policies")
	if !ok {
		return nil
	}
	s := &Spec{Policy: Spread, Policies: Policies{PauseBudget: defaultPauseBudget, SkewBudget: defaultSkewBudget}}
	if at, given := f["name"]; given {
		s.Name = at.word()
	} else {
		missing(root, "name")
	}
	if at, given := f["policies"]; given {
		s.decodePolicies(at)
	}
	if at, given := f["networks"]; given {
		s.Networks = decodeNetworks(at, s.Policies.Outside)
	}
	if at, given := f["placement"]; given {
		s.decodePlacement(at)
	}
	if at, given := f["guests"]; given {
		s.decodeGuests(at, f["defaults"])
	} else {
		missing(root, "guests")
	}
	for _, why := range s.gatewayProblems() {
		cmp.Or(f["networks"], root).problem("%s", why)
	}
	if s.Has(outside.Hold) && s.Has(outside.HoldReplicated) {
		f["networks"].problem("a cluster cannot have both %s and %s", outside.Hold, outside.HoldReplicated)
	}
	if why := s.unrecoverable(); why != "" {
		f["policies"].problem("%s", why)
	}
	return s
}

// decodeNetworks decodes the networks. Uplinks without a policy get that of the cluster.
func decodeNetworks(at place, usual outside.Policy) []Network {
	var list []Network
	for _, item := range at.items(maxNetworks) {
		f, ok := item.fields("name", "mtu", "uplink", "outside", "bridge", "gateway", "transport", "queues")
		if !ok {
			continue
		}
		n := Network{MTU: defaultMTU, OpenMTU: true}
		if name, given := f["name"]; given {
			n.Name = name.word()
			if n.Name != "" && slices.ContainsFunc(list, func(o Network) bool { return o.Name == n.Name }) {
				name.problem("there is already a network %s", clip(n.Name))
			}
		} else {
			missing(item, "name")
		}
		if mtu, given := f["mtu"]; given {
			n.MTU, n.OpenMTU = mtu.number(minMTU, maxMTU), false
		}
		if uplink, given := f["uplink"]; given {
			n.Uplink, n.Outside = uplink.word(), usual
		}
		if gateway, given := f["gateway"]; given {
			if n.Gateway = gateway.gateway(len(list)); n.Gateway != nil {
				n.Outside = usual
			}
		}
		if policy, given := f["outside"]; given {
			n.Outside = policy.outside()
			if n.Uplink == "" && n.Gateway == nil {
				policy.problem("applies to an uplink, but the network has none")
			}
		}
		if bridge, given := f["bridge"]; given {
			n.Bridge = bridge.word()
			if n.Uplink != "" {
				bridge.problem("a network can have an uplink or be a bridge, not both")
			}
		}
		n.decodeTransport(f)
		n.OpenMTU = n.OpenMTU && n.Uplink == "" && n.Bridge == "" // other machines share these networks
		list = append(list, n)
	}
	return list
}

// outside reads the policy of an uplink.
func (p place) outside() outside.Policy {
	names := outside.Names()
	return outside.Policy(slices.Index(names, p.oneOf(names...)))
}

func (s *Spec) decodePlacement(at place) {
	f, _ := at.fields("policy", "anti_affinity")
	if p, given := f["anti_affinity"]; given {
		if word := p.oneOf("none", string(Preferred), string(Required)); word != "none" {
			s.AntiAffinity = AntiAffinity(word)
		}
	}
	if p, given := f["policy"]; given {
		s.Policy = Policy(p.oneOf(string(Spread), string(Pack)))
	}
}

func (s *Spec) decodePolicies(at place) {
	f, _ := at.fields("pause_budget", "skew_budget", "guest_timeout", "outside", "checkpoint", "recovery", "fence")
	s.Policies.decodeRecovery(f)
	if p, given := f["pause_budget"]; given {
		s.Policies.PauseBudget = p.pauseBudget()
	}
	if p, given := f["skew_budget"]; given {
		s.Policies.SkewBudget = p.duration(0, maxSkewBudget)
	}
	if p, given := f["guest_timeout"]; given {
		s.Policies.GuestTimeout = p.duration(0, maxInterval)
	}
	if p, given := f["outside"]; given {
		s.Policies.Outside = p.outside()
	}
	if p, given := f["checkpoint"]; given {
		s.Policies.Checkpoint = decodeSchedule(p)
	}
}

// entry is one element of guests: one guest, or count of them.
type entry struct {
	at    place
	keys  map[string]place // the entry's own values, and the defaults for the rest
	names []string
	adopt string // QMP socket of an existing QEMU; empty: the guest is created
}

func (s *Spec) decodeGuests(at, defaults place) {
	var shared map[string]place
	if defaults.Given() {
		shared, _ = defaults.fields(templateKeys...)
		// Check the defaults separately, because every guest may override a wrong value.
		decodeTemplate(shared)
	}
	items := at.items(maxGuests)
	if at.emptyList() {
		at.problem("a cluster has at least one guest")
	}
	var entries []entry
	total := 0
	for _, item := range items {
		own, ok := item.fields(guestKeys...)
		if !ok {
			continue
		}
		e := entry{at: item, names: guestNames(item, own), keys: own}
		if p, given := own["adopt"]; given {
			e.adopt = adoptedEntry(item, p, own)
			entries = append(entries, e)
			total += len(e.names)
			continue
		}
		for key, value := range shared {
			if _, overridden := own[key]; !overridden {
				own[key] = value
			}
		}
		entries = append(entries, e)
		total += len(e.names)
	}
	if total > maxGuests {
		at.problem("there are %d guests, at most %d are allowed", total, maxGuests)
		return
	}
	unique := newUnique()
	pins, written := pinned{}, 0
	for _, e := range entries {
		if at.in.Hopeless() {
			return
		}
		if _, given := e.keys["adopt"]; given {
			for _, name := range e.names {
				unique.guest(e, name)
				g := Guest{Name: name, Adopt: e.adopt}
				if p, given := e.keys["node"]; given {
					g.Node = p.nodeName()
				}
				if p, given := e.keys["excluded_memory"]; given {
					g.ExcludedMemory = decodeRanges(p)
				}
				s.Guests = append(s.Guests, g)
			}
			continue
		}
		template := decodeTemplate(e.keys)
		if template.guestBase.Container != nil {
			s.completeContainer(template, e)
		}
		template.check(e.at)
		for _, name := range e.names {
			g := template.guest(variables{name: name, index: len(s.Guests) + 1, count: total})
			macs := unique
			if _, taken := unique.names[g.Name]; taken {
				macs = newUnique() // addresses are derived from the name, so their clash is no mistake of its own
			}
			unique.guest(e, g.Name)
			s.finishNICs(&g, template, macs)
			g.Node = pins.next(e.keys["node"], template.nodes)
			s.Guests = append(s.Guests, g)
			if written += g.leastBytes(); written > MaxBytes {
				at.problem("the %d guests take more than %d bytes when written out; use fewer guests or shorter values", total, MaxBytes)
			}
			if written > MaxBytes || at.in.Hopeless() {
				return
			}
		}
	}
	pins.check()
	s.connectDependencies(unique.names)
}

// adoptedEntry reads the socket of an adopted guest's QEMU. Defaults do not apply, because
// the QEMU has already been started.
func adoptedEntry(item, at place, own map[string]place) (socket string) {
	for key := range own {
		if !slices.Contains(adoptedKeys, key) {
			own[key].problem("%s cannot be set for an adopted guest; its QEMU has already been started", key)
		}
	}
	if _, given := own["node"]; !given {
		missing(item, "node")
	}
	socket, ok := at.expanded(func(_, value string) string { return value })
	if ok && socket == "" {
		at.problem("is empty")
	}
	if ok && !at.checkLine("path", socket, maxPath) {
		return ""
	}
	return socket
}

// guestNames returns the name, or the names from prefix1 to prefixN for a count of N.
func guestNames(item place, f map[string]place) []string {
	name, named := f["name"]
	count, counted := f["count"]
	prefix, prefixed := f["prefix"]
	switch {
	case named && (counted || prefixed):
		item.problem("has both a name and a count or prefix; give one or the other")
		return nil
	case named:
		if _, adopted := f["adopt"]; adopted {
			return []string{name.word()}
		}
		return name.words()
	case !counted || !prefixed:
		item.problem("needs a name, or a count and a prefix")
		return nil
	}
	first := prefix.word()
	n := count.number(1, maxGuests)
	names := make([]string, 0, n)
	for i := range n {
		names = append(names, fmt.Sprintf("%s%d", first, i+1))
	}
	// The longest name shows whether the prefix leaves enough room for the number.
	if len(names) > 0 && wordForm.MatchString(first) && !wordForm.MatchString(names[len(names)-1]) {
		prefix.problem("%s is too long for a prefix", clip(first))
	}
	return names
}

// unique finds names and addresses that two guests share.
type unique struct {
	names map[string]place
	macs  map[string]string // MAC to "guest NIC"
}

func newUnique() *unique {
	return &unique{names: map[string]place{}, macs: map[string]string{}}
}

func (u *unique) guest(e entry, name string) {
	if name == "" {
		return // the problem has already been reported
	}
	if first, taken := u.names[name]; taken {
		e.at.problem("there is already a guest %s, on line %d", clip(name), first.Line)
		return
	}
	u.names[name] = e.at
}

func (u *unique) mac(at place, mac, owner string) {
	if mac == "" {
		return
	}
	if first, taken := u.macs[mac]; taken {
		at.problem("MAC address %s of %s is also that of %s", mac, owner, first)
		return
	}
	u.macs[mac] = owner
}
