package spec

import (
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// The values of Container.Restart, which are Docker's. RestartOnFailure may be followed by ":" and a count.
const (
	RestartNo            = "no"
	RestartAlways        = "always"
	RestartUnlessStopped = "unless-stopped"
	RestartOnFailure     = "on-failure"
)

const maxPorts = 4096

var restartForm = regexp.MustCompile(`^(?:no|always|unless-stopped|on-failure(?::\d{1,9})?)$`)

// RestartPolicy splits Restart. A limit of 0 is none.
func (c *Container) RestartPolicy() (policy string, limit int) {
	policy, count, _ := strings.Cut(c.Restart, ":")
	limit, _ = strconv.Atoi(count) // there may be none
	return policy, limit
}

// Health is the health check of a container. A field that is zero has the image's value, or else Docker's default.
type Health struct {
	Test          []string // CMD and a program's words, CMD-SHELL and a line, or NONE
	Interval      time.Duration
	Timeout       time.Duration
	Retries       uint32
	StartPeriod   time.Duration
	StartInterval time.Duration
}

// Port is a TCP or UDP port of a container that the command line opens on its own machine.
type Port struct {
	HostIP    string `yaml:"host_ip,omitempty"`   // empty: none was given
	Published uint32 `yaml:"published,omitempty"` // 0: any free one
	Target    uint32 `yaml:"target"`
	Protocol  string `yaml:"protocol,omitempty"` // tcp or udp
}

// optional reads the value of a key, or returns zero if it is not given.
func optional[T any](p place, read func(place) T) (value T) {
	if p.Given() {
		return read(p)
	}
	return value
}

// listOf reads a list that need not be given.
func listOf[T any](p place, limit int, read func(place) T) (all []T) {
	for _, item := range p.items(limit) {
		all = append(all, read(item))
	}
	return all
}

// fieldsWith is fields for a mapping that must have the first key.
func (p place) fieldsWith(known ...string) map[string]place {
	f, ok := p.fields(known...)
	if ok && !f[known[0]].Given() {
		missing(p, known[0])
	}
	return f
}

// matching reads a text of some form.
func (p place) matching(form *regexp.Regexp, limit int, want string) string {
	s, ok := p.text()
	if ok && p.checkLine("name", s, limit) && !form.MatchString(s) {
		p.problem("%s is not %s", clip(s), want)
	}
	return s
}

func (p place) health() Health {
	if p.Is(yaml.ScalarNode) {
		if p.boolean() {
			return Health{}
		}
		return Health{Test: []string{"NONE"}}
	}
	f, _ := p.fields("test", "interval", "timeout", "retries", "start_period", "start_interval")
	span := func(key string) time.Duration { return f[key].duration(0, maxInterval) }
	return Health{
		Test: optional(f["test"], place.healthTest), Retries: f["retries"].number(0, 1<<31-1),
		Interval: span("interval"), Timeout: span("timeout"),
		StartPeriod: span("start_period"), StartInterval: span("start_interval"),
	}
}

// healthTest also takes a line for the shell, and a list without CMD.
func (p place) healthTest() []string {
	var words []string
	if p.Is(yaml.SequenceNode) {
		words = p.arguments()
	} else if line, ok := p.argument(); ok {
		words = []string{"CMD-SHELL", line}
	}
	switch {
	case len(words) == 0:
		return nil
	case words[0] == "NONE":
		return words[:1]
	case words[0] != "CMD" && words[0] != "CMD-SHELL":
		words = append([]string{"CMD"}, words...)
	}
	if len(words) < 2 || strings.TrimSpace(words[1]) == "" {
		p.problem("names no program")
	}
	return words
}

func (p place) port() Port {
	f := p.fieldsWith("target", "published", "host_ip", "protocol")
	port := Port{Target: f["target"].number(1, lastPort), Published: f["published"].number(0, lastPort), Protocol: "tcp"}
	if at, given := f["protocol"]; given {
		port.Protocol = at.oneOf("tcp", "udp")
	}
	if port.HostIP, _ = f["host_ip"].text(); port.HostIP != "" {
		if _, err := netip.ParseAddr(port.HostIP); err != nil {
			f["host_ip"].problem("%s is not an IP address", clip(port.HostIP))
		}
	}
	return port
}

// decodeService reads the keys that a container has in common with a service of Compose.
func (c *Container) decodeService(f map[string]place) {
	c.Service = f["service"].matching(nameForm, maxName, "the name of a service")
	c.NoEntrypoint = f["entrypoint"].Given() && !f["entrypoint"].boolean()
	c.Restart = f["restart"].matching(restartForm, maxName, "no, always, unless-stopped, on-failure or on-failure:COUNT")
	c.Health = f["health"].health()
	c.DependsOn = listOf(f["depends_on"], maxGuests, place.dependency)
	c.Mounts = f["mounts"].mounts()
	c.Ports = listOf(f["ports"], maxPorts, place.port)
	c.Hostname = f["hostname"].matching(nameForm, maxHostname, "a host name")
	c.ExtraHosts = listOf(f["extra_hosts"], maxWords, place.extraHost)
	c.Ulimits = mapOf(f["ulimits"], place.ulimit)
	c.Sysctls = mapOf(f["sysctls"], place.sysctl)
	c.ShmBytes = f["shm_size"].sizeBetween(1, maxMemory, 1)
	c.ReadOnly = f["read_only"].boolean()
	c.Groups = listOf(f["groups"], maxWords, place.group)
	c.Limits = f["limits"].limits()
}

// fileService is the canonical form of these keys.
type fileService struct {
	Service    string            `yaml:"service,omitempty"`
	Entrypoint *bool             `yaml:"entrypoint,omitempty"`
	Restart    string            `yaml:"restart,omitempty"`
	Health     fileHealth        `yaml:"health,omitempty"`
	DependsOn  []fileDependency  `yaml:"depends_on,omitempty"`
	Mounts     []fileMount       `yaml:"mounts,omitempty"`
	Ports      []Port            `yaml:"ports,omitempty"`
	Hostname   string            `yaml:"hostname,omitempty"`
	ExtraHosts []string          `yaml:"extra_hosts,omitempty"`
	Ulimits    map[string]Ulimit `yaml:"ulimits,omitempty"`
	Sysctls    map[string]string `yaml:"sysctls,omitempty"`
	ShmBytes   uint64            `yaml:"shm_size,omitempty"`
	ReadOnly   bool              `yaml:"read_only,omitempty"`
	Groups     []string          `yaml:"groups,omitempty"`
	Limits     Limits            `yaml:"limits,omitempty"`
}

type fileHealth struct {
	Test          []verbatim    `yaml:"test,omitempty"`
	Interval      time.Duration `yaml:"interval,omitempty"`
	Timeout       time.Duration `yaml:"timeout,omitempty"`
	Retries       uint32        `yaml:"retries,omitempty"`
	StartPeriod   time.Duration `yaml:"start_period,omitempty"`
	StartInterval time.Duration `yaml:"start_interval,omitempty"`
}

func (c *Container) fileService() fileService {
	h := c.Health
	f := fileService{
		Service: c.Service, Restart: c.Restart, Ports: c.Ports, Hostname: c.Hostname, ExtraHosts: c.ExtraHosts,
		Ulimits: c.Ulimits, Sysctls: c.Sysctls, ShmBytes: c.ShmBytes, ReadOnly: c.ReadOnly, Groups: c.Groups,
		Limits: c.Limits,
		Health: fileHealth{verbatims(h.Test), h.Interval, h.Timeout, h.Retries, h.StartPeriod, h.StartInterval},
	}
	if c.NoEntrypoint {
		f.Entrypoint = new(false)
	}
	for _, d := range c.DependsOn {
		f.DependsOn = append(f.DependsOn, fileDependency{d.Guest, d.Condition, !d.Optional})
	}
	for _, m := range c.Mounts {
		f.Mounts = append(f.Mounts, m.file())
	}
	return f
}
