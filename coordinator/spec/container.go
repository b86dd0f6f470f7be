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
	maxWords           = 1024 // of a command, and of the variables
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
		"stop_timeout")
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
		c.Env = p.variables()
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

func (p place) argument() (string, bool) {
	word, ok := p.text()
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

// variables reads a mapping, or a list of NAME=VALUE.
func (p place) variables() (all []string) {
	add := func(at place, variable string) {
		name, value, valid := strings.Cut(variable, "=")
		if !valid || !variableForm.MatchString(name) {
			at.problem("want NAME=VALUE or NAME: VALUE, where NAME has letters, digits and _")
		}
		for _, m := range reference.FindAllStringSubmatch(value, -1) { // others may be meant as they are
			if _, ours := (variables{}).value(m[1]); ours || m[1] == name {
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
	Image   string    `yaml:"image"`
	Command []string  `yaml:"command,omitempty"`
	Args    *[]string `yaml:"args,omitempty"` // an empty list drops those of the image
	Env     []string  `yaml:"env,omitempty"`
	User    string    `yaml:"user,omitempty"`
	Dir     string    `yaml:"dir,omitempty"`
	Disk    string    `yaml:"disk"`

	App         string        `yaml:"app,omitempty"`
	Terminal    *bool         `yaml:"terminal,omitempty"`
	StopSignal  string        `yaml:"stop_signal,omitempty"`
	StopTimeout time.Duration `yaml:"stop_timeout,omitempty"`
}

func (c *Container) file() *fileContainer {
	if c == nil {
		return nil
	}
	f := &fileContainer{
		Image: c.Image, Command: c.Command, Env: c.Env, User: c.User, Dir: c.Dir, Disk: formatSize(c.DiskBytes),
		App: c.App, StopSignal: c.StopSignal, StopTimeout: c.StopTimeout,
	}
	if c.NoTerminal {
		f.Terminal = new(false)
	}
	if c.Args != nil {
		f.Args = &c.Args
	}
	return f
}

// bytes returns a lower bound for the size of c in the canonical form.
func (c *Container) bytes() (n int) {
	if c == nil {
		return 0
	}
	for _, word := range slices.Concat(c.Command, c.Args, c.Env, []string{c.Image, c.User, c.Dir}) {
		n += len(word) + len("- ")
	}
	return n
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
	for _, d := range t.disks {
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
