package spec

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"fermata/internal/signalname"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// The names of the disks that a container's guest gets in front of its own.
const (
	ImageDisk   = "image"
	ChangesDisk = "changes"
)

const (
	defaultChanges = 32 << 30
	minChanges     = 64 << 20
	// minContainerMemory lets a distribution's kernel unpack itself and the RAM disk. With less, it resets for ever.
	minContainerMemory = 128 << 20
	maxWords           = 1024        // of a command, and of the variables
	maxArgument        = 128<<10 - 1 // MAX_ARG_STRLEN of Linux, without the final NUL
	// maxContainerCmdline leaves room for the parameters that every container gets.
	maxContainerCmdline = maxCmdline - 128
	// implicitNetwork is that of containers in a file without networks.
	implicitNetwork = "[{name: lan, gateway: true}]"
)

// Container is a guest that runs the image of a container. Coordinators and nodes know none: the command line replaces
// it by a kernel and disks, and Sent refuses it.
type Container struct {
	Image     string   // a path, or a name with a transport such as docker://
	Command   []string // replaces the image's entry point and its arguments; nil: none does
	Args      []string // replaces only these arguments
	Env       []string // NAME=VALUE
	User, Dir string   // empty: the image's
	DiskBytes uint64   // size of the writable disk

	App         string        // of a SIF; empty: none
	NoTerminal  bool          // the program has no input, and a pipe to the console
	StopSignal  string        // a name or a number; empty: the image's
	StopTimeout time.Duration // between that signal and SIGKILL; 0: ten seconds

	// Recipes store a Container as JSON, and older releases refuse fields that they do not know.

	Service      string            `json:",omitzero"` // its name in a Compose file
	NoEntrypoint bool              `json:",omitzero"` // the arguments run without the image's entry point
	Restart      string            `json:",omitzero"` // see RestartNo; empty: the guest ends with its program
	Health       Health            `json:",omitzero"`
	DependsOn    []Dependency      `json:",omitzero"`
	Mounts       []Mount           `json:",omitzero"`
	Ports        []Port            `json:",omitzero"`
	Hostname     string            `json:",omitzero"` // empty: the guest's name
	ExtraHosts   []string          `json:",omitzero"` // NAME=ADDRESS
	Ulimits      map[string]Ulimit `json:",omitzero"`
	Sysctls      map[string]string `json:",omitzero"`
	ShmBytes     uint64            `json:",omitzero"` // 0: half of the memory
	ReadOnly     bool              `json:",omitzero"` // only mounts can be written to
	Groups       []string          `json:",omitzero"` // further ones of the user
	Limits       Limits            `json:",omitzero"`
}

// HasContainers reports whether a guest is still a Container.
func (s *Spec) HasContainers() bool {
	return slices.ContainsFunc(s.Guests, func(g Guest) bool { return g.Container != nil })
}

func (s *Spec) refuseContainers() error {
	if !s.HasContainers() {
		return nil
	}
	return fault.WithHint(fault.New(fault.Invalid, "specification: only the command line turns containers into guests"),
		"create the cluster with fermata cluster create")
}

var (
	// pathTransport begins an image that is a path. Any other URL is left as it is.
	pathTransport = regexp.MustCompile(`^(?:oci|oci-archive|docker-archive):(?://)?`)
	reference     = regexp.MustCompile(`\$\{?(\w+)`)
	appForm       = regexp.MustCompile(`^\w[\w.+-]{0,254}$`)
	variableForm  = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]*$`)
)

// decodeContainer reads a mapping, or only its image.
func decodeContainer(at place) *Container {
	c := &Container{DiskBytes: defaultChanges}
	if !at.Is(yaml.MappingNode) {
		c.Image = at.containerImage()
		return c
	}
	f, _ := at.fields("image", "command", "args", "env", "user", "dir", "disk", "app", "terminal", "stop_signal",
		"stop_timeout", "service", "entrypoint", "restart", "health", "depends_on", "mounts", "ports", "hostname",
		"extra_hosts", "ulimits", "sysctls", "shm_size", "read_only", "groups", "limits")
	c.decodeService(f)
	if p, given := f["image"]; given {
		c.Image = p.containerImage()
	} else {
		missing(at, "image")
	}
	if p, given := f["command"]; given {
		if p.Is(yaml.SequenceNode) {
			c.Command = p.arguments()
		} else if line, ok := p.argument(); ok && strings.TrimSpace(line) != "" {
			c.Command = []string{"sh", "-c", line}
		}
		if len(c.Command) == 0 || c.Command[0] == "" {
			p.problem("names no program")
		}
	}
	if p, given := f["args"]; given {
		c.Args = p.arguments()
	}
	if p, given := f["env"]; given {
		c.Env = p.variables(c.Service != "")
	}
	if p, given := f["user"]; given {
		c.User, _ = p.argument()
	}
	if p, given := f["dir"]; given {
		if c.Dir, _ = p.argument(); !strings.HasPrefix(c.Dir, "/") {
			p.problem("want an absolute path in the image")
		}
	}
	if p, given := f["disk"]; given {
		c.DiskBytes = p.sizeBetween(minChanges, maxDisk-1<<30, diskStep)
	}
	if p, given := f["app"]; given {
		if c.App, _ = p.argument(); !appForm.MatchString(c.App) {
			p.problem("want the name of an app, as %%apprun has it")
		}
	}
	if p, given := f["terminal"]; given {
		c.NoTerminal = !p.boolean()
	}
	if p, given := f["stop_signal"]; given {
		if c.StopSignal, _ = p.argument(); signalname.Parse(c.StopSignal) == 0 {
			p.problem("want a signal, such as SIGINT")
		}
	}
	if p, given := f["stop_timeout"]; given {
		c.StopTimeout = p.duration(time.Second, time.Hour)
	}
	return c
}

// containerImage reads the name of an image, and makes a path in it absolute if a person has written it.
func (p place) containerImage() string {
	name, ok := p.text()
	if ok && name == "" {
		p.problem("is empty")
	}
	transport := pathTransport.FindString(name)
	from := p.in.origin
	if !ok || !p.checkLine("name", name, maxPath) || from == nil || transport == "" && urlForm.MatchString(name) {
		return name
	}
	path, err := typed.Expand(from.Dir, name[len(transport):], from.Getenv)
	if err != nil {
		p.problem("%v", err)
	} else if !filepath.IsAbs(path) {
		path = typed.Join(from.Dir, path)
	}
	return transport + path
}

// longText is text for a value that may be longer than a path.
func (p place) longText(limit int) (string, bool) {
	if p.Is(yaml.ScalarNode) && p.Node.ShortTag() == "!!str" {
		return p.Text(limit)
	}
	return p.text()
}

func (p place) argument() (string, bool) {
	word, ok := p.longText(maxArgument)
	if strings.ContainsRune(word, 0) {
		p.problem("has a NUL character")
	}
	return word, ok
}

// arguments never returns nil.
func (p place) arguments() []string {
	words := []string{}
	for _, item := range p.items(maxWords) {
		word, _ := item.argument()
		words = append(words, word)
	}
	return words
}

// variables reads a mapping, or a list of NAME=VALUE. If they are final, Compose has expanded them already.
func (p place) variables(final bool) (all []string) {
	add := func(at place, variable string) {
		name, value, valid := strings.Cut(variable, "=")
		if name == "" || !final && (!valid || !variableForm.MatchString(name)) {
			at.problem("want NAME=VALUE or NAME: VALUE, where NAME has letters, digits and _")
		}
		for _, m := range reference.FindAllStringSubmatch(value, -1) { // others may be meant as they are
			if _, ours := (variables{}).value(m[1]); !final && (ours || m[1] == name) {
				at.problem("$%s would not be expanded here; set the variable in a command for sh, which has $HOSTNAME", m[1])
			}
		}
		all = append(all, variable)
	}
	if p.Is(yaml.SequenceNode) {
		for _, item := range p.items(maxWords) {
			variable, _ := item.argument()
			add(item, variable)
		}
	} else if p.resolved() {
		for _, e := range p.Entries() {
			value, _ := place{e, p.in}.argument()
			add(place{e, p.in}, e.Key+"="+value)
		}
	}
	if len(all) > maxWords {
		p.problem("has %d variables, at most %d are allowed", len(all), maxWords)
	}
	return all
}

// fileContainer is the canonical form.
type fileContainer struct {
	Image   string      `yaml:"image"`
	Command []verbatim  `yaml:"command,omitempty"`
	Args    *[]verbatim `yaml:"args,omitempty"` // an empty list drops those of the image
	Env     []verbatim  `yaml:"env,omitempty"`
	User    string      `yaml:"user,omitempty"`
	Dir     string      `yaml:"dir,omitempty"`
	Disk    string      `yaml:"disk"`

	App         string        `yaml:"app,omitempty"`
	Terminal    *bool         `yaml:"terminal,omitempty"`
	StopSignal  string        `yaml:"stop_signal,omitempty"`
	StopTimeout time.Duration `yaml:"stop_timeout,omitempty"`

	Service fileService `yaml:",inline"`
}

// verbatim is a text that is never written as a block. The library cannot read all blocks that it writes.
type verbatim string

// MarshalYAML implements yaml.Marshaler.
func (v verbatim) MarshalYAML() (any, error) {
	if strings.Contains(string(v), "\n") {
		return &yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Value: string(v)}, nil
	}
	return string(v), nil
}

func verbatims(texts []string) (all []verbatim) {
	for _, text := range texts {
		all = append(all, verbatim(text))
	}
	return all
}

func (c *Container) file() *fileContainer {
	if c == nil {
		return nil
	}
	f := &fileContainer{
		Image: c.Image, Command: verbatims(c.Command), Env: verbatims(c.Env), User: c.User, Dir: c.Dir,
		Disk: formatSize(c.DiskBytes), Service: c.fileService(),
		App: c.App, StopSignal: c.StopSignal, StopTimeout: c.StopTimeout,
	}
	if c.NoTerminal {
		f.Terminal = new(false)
	}
	if c.Args != nil {
		f.Args = new(verbatims(c.Args))
	}
	return f
}

// bytes returns a lower bound for the size of c in the canonical form.
func (c *Container) bytes() (n int) {
	if c == nil {
		return 0
	}
	for _, word := range slices.Concat(c.Command, c.Args, c.Env, c.Health.Test, c.ExtraHosts, c.Groups,
		[]string{c.Image, c.User, c.Dir}) {
		n += len(word) + len("- ")
	}
	for _, m := range c.Mounts {
		n += len(m.Source) + len(m.Content) + len(m.Target) + len("- target: ")
	}
	for name, value := range c.Sysctls {
		n += len(name) + len(value)
	}
	return n + len("- guest: ")*(len(c.Ports)+len(c.DependsOn))
}

// completeContainer gives a container what its init needs, and finds the keys that contradict it.
func (s *Spec) completeContainer(t *template, e entry) {
	g := &t.guestBase
	if g.MemoryBytes != 0 && g.MemoryBytes < minContainerMemory {
		e.keys["memory"].problem("a container needs at least %s", formatSize(minContainerMemory))
	}
	if _, given := e.keys["guest_agent"]; !given {
		g.GuestAgent = true
	}
	if p, given := e.keys["cloud_init"]; !given {
		g.CloudInit = &CloudInit{User: defaultUser}
	} else if g.CloudInit == nil {
		p.problem("a container always has a seed, from which it takes its name")
	} else {
		g.CloudInit.checkForContainer(p)
	}
	if _, given := e.keys["nics"]; !given {
		if len(s.Networks) == 0 {
			s.Networks = decodeNetworks(e.at.in.root([]byte(implicitNetwork)), s.Policies.Outside)
		}
		for _, n := range s.Networks[:min(1, len(s.Networks))] { // there is none if the file has too many problems
			t.nics = []nicTemplate{{nic: NIC{Name: "eth0", Network: n.Name}, network: e.at, at: e.at}}
		}
	}
	for _, key := range []string{"initrd", "firmware"} {
		if p, given := e.keys[key]; given && (key == "initrd" || g.Firmware == "uefi") {
			p.problem("a container boots in its own way")
		}
	}
	if len(t.cmdline.text) > maxContainerCmdline {
		t.cmdline.at.problem("that of a container has at most %d bytes", maxContainerCmdline)
	}
	if len(t.disks) > maxDisks-3 {
		e.at.problem("a container has at most %d disks, beside its image, its changes and its seed", maxDisks-3)
	}
	for i, d := range t.disks {
		if len(g.Container.Binds()) > 0 && (d.disk.Name == BindsDisk || i == maxDisks-4) {
			e.keys["disks"].problem("a container with binds has at most %d, and none named %s", maxDisks-4, BindsDisk)
		}
		if d.disk.Name == ImageDisk || d.disk.Name == ChangesDisk || d.disk.Bus != "" {
			e.keys["disks"].problem("those of a container are on virtio-blk, and not named %s or %s", ImageDisk, ChangesDisk)
		}
	}
}

// checkForContainer refuses what only cloud-init itself can do.
func (c *CloudInit) checkForContainer(at place) {
	if c.User != defaultUser {
		at.problem("a container has the user of its image; name another under container")
	}
	if c.UserData != "" && !strings.HasPrefix(c.UserData, "#!") {
		at.problem("a container has no cloud-init, so its user data must be a script that begins with #!")
	}
}
