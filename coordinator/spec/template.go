package spec

import (
	"crypto/sha256"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"fermata/imageio/extent"
)

// template holds the common values of the guests in one entry. Texts may still contain
// variables.
type template struct {
	guestBase Guest // without names and texts with variables
	hasMemory bool
	hasVCPUs  bool
	nodes     []string // one for all guests, or one for each; see pinned

	kernel, initrd, cmdline pattern
	disks                   []diskTemplate
	nics                    []nicTemplate
}

type nicTemplate struct {
	nic     NIC
	network place
	at      place

	aliases, address place
}

// pattern is a text that may contain variables.
type pattern struct {
	text string
	at   place
	bad  bool // the value exists, but is not a text
}

// patternAt reads the pattern at a place, which may be missing.
func patternAt(at place) pattern {
	if !at.Given() {
		return pattern{}
	}
	text, ok := at.text()
	return patternOf(at, text, ok)
}

func patternOf(at place, text string, ok bool) pattern {
	if err := checkVariables(text); err != nil {
		at.problem("%v", err)
	}
	return pattern{text: text, at: at, bad: !ok}
}

// decodeTemplate reads the values of one entry. Missing values keep their defaults. A wrong
// value in defaults is found again in every entry, but the report lists each problem only
// once.
func decodeTemplate(f map[string]place) *template {
	t := &template{guestBase: Guest{
		Accel: defaultAccel, VCPUs: 1, Machine: defaultMachine, OpenMachine: true, CPU: defaultCPU, OpenCPU: true,
	}}
	for _, k := range guestTable {
		if p, given := f[k.name]; given {
			k.read(t, p)
		}
	}
	return t
}

// decodeRanges reads the ranges of excluded memory.
func decodeRanges(at place) (ranges []extent.Extent) {
	for _, item := range at.items(maxRanges) {
		f, ok := item.fields("start", "size")
		if !ok {
			continue
		}
		var start, size uint64
		right := true
		for _, part := range []struct {
			key  string
			into *uint64
			read func(place) (uint64, bool)
		}{{"start", &start, place.address}, {"size", &size, place.pages}} {
			p, given := f[part.key]
			if !given {
				missing(item, part.key)
				right = false
				continue
			}
			n, ok := part.read(p)
			*part.into, right = n, right && ok
		}
		if !right {
			continue
		}
		if start+size > maxAddress {
			item.problem("ends beyond the address space of any guest")
		}
		r := extent.Extent{Off: int64(start), Len: int64(size)}
		if slices.ContainsFunc(ranges, func(o extent.Extent) bool { return o.Off < r.End() && r.Off < o.End() }) {
			item.problem("overlaps another range")
		}
		ranges = append(ranges, r)
	}
	return ranges
}

func (t *template) decodeNICs(at place) {
	for i, item := range at.items(maxNICs) {
		f, ok := item.fields("network", "name", "mac", "aliases", "address")
		if !ok {
			continue
		}
		n := nicTemplate{at: item, nic: NIC{Name: fmt.Sprintf("eth%d", i)}}
		if p, given := f["network"]; given {
			n.nic.Network = p.word()
			n.network = p
		} else {
			missing(item, "network")
		}
		if p, given := f["name"]; given {
			n.nic.Name = p.word()
			n.at = p
		}
		if n.nic.Name != "" && slices.ContainsFunc(t.nics, func(o nicTemplate) bool { return o.nic.Name == n.nic.Name }) {
			n.at.problem("this guest already has a network card %s", clip(n.nic.Name))
		}
		if p, given := f["mac"]; given {
			n.nic.MAC = p.mac()
			n.at = p
		}
		if p, given := f["aliases"]; given {
			n.nic.Aliases, n.aliases = p.aliases(), p
		}
		if p, given := f["address"]; given {
			n.nic.Address, n.address = p.ipv4(), p
		}
		t.nics = append(t.nics, n)
	}
}

// check finds contradictions between values, and completes the topology.
func (t *template) check(at place) {
	if !t.hasMemory {
		missing(at, "memory")
	}
	t.guestBase.completeTopology(at, t.hasVCPUs)
	if t.guestBase.Hooks != nil && !t.guestBase.GuestAgent {
		at.problem("hooks need guest_agent: true")
	}
	if t.guestBase.CloudInit != nil && len(t.disks) == maxDisks {
		at.problem("with cloud_init, a guest has at most %d disks, because its seed is one, too", maxDisks-1)
	}
	if t.kernel.text == "" && !t.kernel.bad && t.guestBase.Container == nil {
		if t.initrd.text != "" {
			t.initrd.at.problem("an initrd needs a kernel")
		}
		if t.cmdline.text != "" {
			t.cmdline.at.problem("a command line needs a kernel")
		}
		if len(t.disks) == 0 {
			at.problem("nothing to boot: give a kernel or a disk")
		} else if !slices.ContainsFunc(t.disks, func(d diskTemplate) bool { return !d.empty() }) {
			at.problem("nothing to boot: all disks are empty; give a kernel, or a disk with an image or a path")
		}
	}
}

// guest returns one guest of the template.
func (t *template) guest(v variables) Guest {
	g := t.guestBase
	g.Name = v.name
	g.Kernel = v.expand(t.kernel, "path", maxPath)
	g.Initrd = v.expand(t.initrd, "path", maxPath)
	g.Cmdline = v.expand(t.cmdline, "command line", maxCmdline)
	for _, d := range t.disks {
		disk := d.disk
		disk.Path = v.expand(d.path, "path", maxPath)
		g.Disks = append(g.Disks, disk)
	}
	return g
}

// finishNICs adds the network cards to g, each with an address.
func (s *Spec) finishNICs(g *Guest, t *template, u *unique) {
	for _, n := range t.nics {
		nic := n.nic
		if nic.Network != "" && !slices.ContainsFunc(s.Networks, func(o Network) bool { return o.Name == nic.Network }) {
			n.network.problem("there is no network %s", clip(nic.Network))
		} else if nic.Network != "" {
			s.checkServed(g, n)
		}
		if nic.MAC == "" {
			nic.MAC = generatedMAC(s.Name, g.Name, nic.Name)
		}
		u.mac(n.at, nic.MAC, g.Name+" "+nic.Name)
		g.NICs = append(g.NICs, nic)
	}
}

// generatedMAC derives an address from the names that identify a network card, so that the
// result is the same whenever the file is read. The address is locally administered and
// unicast. The other 46 bits come from a hash; collisions become likely only with millions
// of cards.
func generatedMAC(cluster, guest, nic string) string {
	sum := sha256.Sum256([]byte(cluster + "\x00" + guest + "\x00" + nic))
	hw := net.HardwareAddr(sum[:6])
	hw[0] = hw[0]&^1 | 2
	return hw.String()
}

// variables holds the values of ${name}, ${index} and ${count} for one guest.
type variables struct {
	name  string
	index int // from 1, counted over the whole cluster
	count int // number of guests in the cluster
}

func (v variables) value(name string) (string, bool) {
	switch name {
	case "name":
		return v.name, true
	case "index":
		return strconv.Itoa(v.index), true
	case "count":
		return strconv.Itoa(v.count), true
	default:
		return "", false
	}
}

// expand replaces the variables in p and checks the result.
func (v variables) expand(p pattern, what string, limit int) string {
	out, err := substitute(p.text, v.value)
	if err != nil {
		return "" // reported when the template was read
	}
	if p.at.Given() && !p.at.checkLine(what, out, limit) {
		return ""
	}
	return out
}

func checkVariables(text string) error {
	_, err := substitute(text, variables{}.value)
	return err
}

// substitute replaces ${NAME} by its value and $${ by a literal ${.
func substitute(text string, value func(string) (string, bool)) (string, error) {
	var b strings.Builder
	for {
		i := strings.Index(text, "${")
		if i < 0 {
			b.WriteString(text)
			return b.String(), nil
		}
		if i > 0 && text[i-1] == '$' {
			b.WriteString(text[:i-1] + "${")
			text = text[i+2:]
			continue
		}
		b.WriteString(text[:i])
		name, rest, closed := strings.Cut(text[i+2:], "}")
		if !closed {
			return "", fmt.Errorf("%s has no closing brace; write $${ for a literal ${", clip(text[i:]))
		}
		val, known := value(name)
		if !known {
			return "", fmt.Errorf("unknown variable %s (known: ${name}, ${index}, ${count}; write $${ for a literal ${)", clip("${"+name+"}"))
		}
		b.WriteString(val)
		text = rest
	}
}

// escape is the inverse of substitute for a text without variables.
func escape(text string) string { return strings.ReplaceAll(text, "${", "$${") }
