// Package upspec turns a file, the flags of "fermata up", or those of a job with a container into a specification.
package upspec

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"fermata/cmd/internal/app"
	"fermata/coordinator/spec"
	"fermata/internal/userdata"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// Flags holds the values of the flags that describe a cluster.
type Flags struct {
	Image, Container, App                  string
	Memory, DiskSize, Firmware, Accel, CPU string
	Count, VCPUs                           int
	User, UserData                         string
	UserGiven                              bool // User is not the default
	SSHKeys                                []string
	NAT                                    bool

	command []string // for the container; nil: none
}

// These types are the specification that the flags stand for.
type (
	upSpec struct {
		Name     string      `yaml:"name"`
		Networks []upNetwork `yaml:"networks"`
		Guests   []upGuests  `yaml:"guests"`
	}
	upNetwork struct {
		Name    string          `yaml:"name"`
		Gateway map[string]bool `yaml:"gateway"`
		Outside string          `yaml:"outside,omitempty"`
	}
	upGuests struct {
		Prefix    string              `yaml:"prefix"`
		Count     int                 `yaml:"count"`
		Memory    string              `yaml:"memory"`
		VCPUs     int                 `yaml:"vcpus"`
		CPU       string              `yaml:"cpu,omitempty"`
		Accel     string              `yaml:"accel"`
		Firmware  string              `yaml:"firmware"`
		Container *upContainer        `yaml:"container,omitempty"`
		Disks     []upDisk            `yaml:"disks,omitempty"`
		NICs      []map[string]string `yaml:"nics"`
		CloudInit spec.CloudInit      `yaml:"cloud_init"`
	}
	upDisk struct {
		Name  string `yaml:"name"`
		Image string `yaml:"image"`
		Size  string `yaml:"size,omitempty"`
	}
)

// HasImage reports whether --image or --container was given, without which the flags describe nothing.
func (f *Flags) HasImage() bool { return f.Image != "" || f.Container != "" }

// TakeCommand keeps the arguments from dash on as the command of a container, and returns the others.
func (f *Flags) TakeCommand(args []string, dash int) []string {
	if dash < 0 || f.Container == "" {
		return args
	}
	f.command = args[dash:]
	return args[:dash]
}

// Spec returns the specification of the cluster.
func (f *Flags) Spec(cluster string) (*spec.Spec, error) {
	if f.Image != "" && f.Container != "" {
		return nil, app.Usagef("--image cannot be combined with --container")
	}
	if f.App != "" && f.Container == "" {
		return nil, app.Usagef("--app needs --container")
	}
	if err := checkCPU(f.CPU); err != nil {
		return nil, err
	}
	seed, err := f.cloudInit()
	if err != nil {
		return nil, err
	}
	lan := upNetwork{Name: "lan", Gateway: map[string]bool{"nat": f.NAT}}
	if f.NAT {
		lan.Outside = "allow"
	}
	guests := upGuests{
		Prefix: "g", Count: f.Count, Memory: f.Memory, VCPUs: f.VCPUs, CPU: f.CPU, Accel: f.Accel, Firmware: f.Firmware,
		NICs: []map[string]string{{"network": lan.Name}}, CloudInit: seed,
	}
	if f.Container == "" {
		guests.Disks = []upDisk{{Name: "root", Image: f.Image, Size: f.DiskSize}}
	} else {
		guests.Container = &upContainer{Image: anyImage, Disk: f.DiskSize, App: f.App}
		guests.CloudInit.User = "root"
	}
	text, err := yaml.Marshal(upSpec{Name: cluster, Networks: []upNetwork{lan}, Guests: []upGuests{guests}})
	if err != nil {
		return nil, err
	}
	if f.Container == "" {
		s, _, err := spec.Sent(text)
		return s, inFlags(err)
	}
	s, err := withContainer(text, f.Container, nil)
	if err != nil {
		return nil, err
	}
	c := s.Guests[0].Container // which all guests share
	if f.UserGiven {
		c.User = f.User
	}
	if c.Command = f.command; f.command != nil && (len(f.command) == 0 || f.command[0] == "") {
		return nil, app.Usagef("COMMAND is missing after --")
	}
	return s, nil
}

func checkCPU(model string) error {
	if level := strings.ReplaceAll(strings.ToLower(model), "_", "-"); strings.HasPrefix(level, "x86-64") {
		return app.Usagef("--cpu: %q is a level, not a model; --cpu host gives the highest that the nodes have", model)
	}
	return nil
}

// inFlags names the flags that have caused the problems of a specification.
func inFlags(err error) error {
	var problems *spec.Problems
	if !errors.As(err, &problems) {
		return err
	}
	var lines []string
	for _, p := range problems.List {
		lines = append(lines, flagOf(p.Path)+": "+p.Text)
	}
	return app.Usagef("%s", strings.Join(lines, "; "))
}

// flagOf returns the flag or argument that has set the value at a path of upSpec.
func flagOf(path string) string {
	key, _, _ := strings.Cut(path[strings.LastIndex(path, ".")+1:], "[")
	switch key {
	case "", "name", "guests":
		return "CLUSTER"
	case "size", "disk":
		return "--disk-size"
	case "cloud_init":
		return "--user-data"
	case "ssh_keys":
		return "--ssh-key"
	}
	return "--" + strings.ReplaceAll(key, "_", "-")
}

func (f *Flags) cloudInit() (c spec.CloudInit, err error) {
	c.User = f.User
	if f.UserData != "" {
		if c.UserData, err = readText("--user-data", f.UserData); err != nil {
			return c, err
		}
		if err := userdata.CheckHostKey(c.UserData); err != nil {
			return c, app.Usagef("--user-data: %w", err)
		}
	}
	for _, file := range f.SSHKeys {
		text, err := readText("--ssh-key", file)
		if err != nil {
			return c, err
		}
		if strings.Contains(text, "PRIVATE KEY") {
			return c, app.Usagef("--ssh-key: %s is a private key; give the public one, %[1]s.pub", file)
		}
		before := len(c.SSHKeys)
		for line := range strings.Lines(text) {
			if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
				c.SSHKeys = append(c.SSHKeys, line)
			}
		}
		if len(c.SSHKeys) == before {
			return c, app.Usagef("--ssh-key: %s holds no key", file)
		}
	}
	return c, nil
}

// readText reads a small text file, without the byte order mark and the line ends that some editors add.
func readText(flag, path string) (string, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", fault.Wrap(fault.NotFound, err, "%s", flag)
	}
	if err != nil {
		return "", app.Usage(fmt.Errorf("%s: %w", flag, err))
	}
	const most = 4*spec.MaxUserData + 2 // a line end takes four bytes in UTF-16
	data, err := io.ReadAll(io.LimitReader(f, most+1))
	if err := errors.Join(err, f.Close()); err != nil {
		return "", app.Usage(fmt.Errorf("%s: %w", flag, err))
	}
	text := strings.ReplaceAll(string(typed.Text(data)), "\r\n", "\n")
	switch {
	case len(data) > most || len(text) > spec.MaxUserData:
		return "", app.Usagef("%s: %s has more than %d bytes", flag, path, spec.MaxUserData)
	case !utf8.ValidString(text) || strings.ContainsRune(text, 0):
		return "", app.Usagef("%s: %s is not text in UTF-8; unpack it, or save it with that encoding", flag, path)
	}
	return strings.TrimLeft(text, "\t"), nil // the YAML library cannot read a block scalar that it begins with a tab
}
