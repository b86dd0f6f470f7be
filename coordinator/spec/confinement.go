package spec

import (
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"fermata/internal/ulimitname"
)

const (
	minLimitedMemory = 6 << 20 // the least that Docker allows
	maxHostname      = 64      // HOST_NAME_MAX
	maxName          = 200     // a volume's becomes part of the name of a file
)

var (
	nameForm   = regexp.MustCompile(`^[\w.-]+$`) // of hosts, services and volumes
	groupForm  = regexp.MustCompile(`^[^\s:]+$`)
	sysctlForm = regexp.MustCompile(`^[\w-]+(?:[./][\w-]+)+$`)
)

// Limits bound a container's program, together with all that it starts. Zero is no limit.
type Limits struct {
	MemoryBytes uint64  `yaml:"memory,omitempty"`
	CPUs        float64 `yaml:"cpus,omitempty"`
	PIDs        uint32  `yaml:"pids,omitempty"`
}

// Ulimit is a limit of setrlimit(2). -1 is none.
type Ulimit struct {
	Soft int64 `yaml:"soft"`
	Hard int64 `yaml:"hard"`
}

func (p place) limits() Limits {
	f, _ := p.fields("memory", "cpus", "pids")
	l := Limits{MemoryBytes: f["memory"].sizeBetween(minLimitedMemory, maxMemory, 1), PIDs: f["pids"].number(1, 1<<22)}
	if s, ok := f["cpus"].text(); ok {
		l.CPUs, _ = strconv.ParseFloat(s, 64) // zero is refused, too
		if valid := l.CPUs >= 0.01 && l.CPUs <= maxVCPUs; !valid {
			f["cpus"].problem("%s is not a number from 0.01 to %d", clip(s), maxVCPUs)
		}
	}
	return l
}

// mapOf reads a mapping that need not be given.
func mapOf[T any](p place, read func(place) T) (all map[string]T) {
	if !p.resolved() {
		return nil
	}
	for _, e := range p.Entries() {
		if all == nil {
			all = map[string]T{}
		}
		all[e.Key] = read(place{e, p.in})
	}
	return all
}

func (p place) ulimit() Ulimit {
	if _, known := ulimitname.Parse(p.Key); !known {
		p.problem("is not one of %s", strings.Join(ulimitname.All(), ", "))
	}
	soft, hard := p, p
	if p.Is(yaml.MappingNode) {
		f := p.fieldsWith("soft", "hard")
		if soft, hard = f["soft"], f["hard"]; !hard.Given() {
			missing(p, "hard")
		}
	}
	u := Ulimit{soft.ulimitValue(), hard.ulimitValue()}
	if hard.Given() && uint64(u.Soft) > uint64(u.Hard) {
		hard.problem("is less than the soft limit")
	}
	return u
}

func (p place) ulimitValue() int64 {
	s, ok := p.text()
	n, err := strconv.ParseInt(s, 10, 64)
	if ok && (err != nil || n < -1) {
		p.problem("%s is neither a limit nor -1", clip(s))
	}
	return n
}

func (p place) sysctl() string {
	if !sysctlForm.MatchString(p.Key) {
		p.problem("is not a name such as net.core.somaxconn")
	}
	value, _ := p.text()
	p.checkLine("value", value, maxText)
	return value
}

func (p place) extraHost() string {
	s, ok := p.text()
	name, address, _ := strings.Cut(s, "=")
	if a, err := netip.ParseAddr(address); ok && (err != nil || a.Zone() != "" || !nameForm.MatchString(name)) {
		p.problem("%s is not NAME=ADDRESS", clip(s))
	}
	return s
}

func (p place) group() string { return p.matching(groupForm, maxName, "the name or number of a group") }
