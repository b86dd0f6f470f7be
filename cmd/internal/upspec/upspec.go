// Package upspec turns the flags of "fermata up", and those of a job with a container, into a specification.
package upspec

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"fermata/cmd/internal/app"
	"fermata/coordinator/spec"
	"fermata/internal/userdata"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// Flags holds the flags that describe a cluster.
type Flags struct {
	image, memory, diskSize, firmware, accel, cpu string
	count, vcpus                                  int
	user, userData                                string
	sshKeys                                       []string
	nat                                           bool

	flags          *pflag.FlagSet
	container, app string
	command        []string // for the container; nil: none
}

// Define returns the flags whose values f receives.
func (f *Flags) Define() *pflag.FlagSet {
	set := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.flags = set
	set.StringVar(&f.image, "image", "", "`name` of the base image")
	set.StringVar(&f.container, "container", "", "`source` of a container's image")
	set.StringVar(&f.app, "app", "", "`name` of the app to run, in a SIF")
	set.IntVar(&f.count, "count", 1, "number of guests")
	set.StringVar(&f.memory, "memory", "1GiB", "`size` of each guest's memory")
	set.IntVar(&f.vcpus, "vcpus", 1, "processors of each guest")
	set.StringVar(&f.cpu, "cpu", "", "CPU `model` of QEMU, or host")
	set.StringVar(&f.diskSize, "disk-size", "", "`size` of each disk (default: the image's)")
	set.StringVar(&f.firmware, "firmware", "auto", "auto, bios or uefi")
	set.StringVar(&f.accel, "accel", "auto", "auto, kvm or tcg")
	set.StringVar(&f.user, "user", "root", "`name` of the user who logs in")
	set.StringArrayVar(&f.sshKeys, "ssh-key", nil, "`file` with public keys (repeatable)")
	set.StringVar(&f.userData, "user-data", "", "`file` with user data for cloud-init")
	set.BoolVar(&f.nat, "nat", false, "let the guests reach the outside")
	return set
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
func (f *Flags) HasImage() bool { return f.image != "" || f.container != "" }

// TakeCommand keeps the arguments from dash on as the command of a container, and returns the others.
func (f *Flags) TakeCommand(args []string, dash int) []string {
	if dash < 0 || f.container == "" {
		return args
	}
	f.command = args[dash:]
	return args[:dash]
}

// Spec returns the specification of the cluster.
func (f *Flags) Spec(cluster string) (*spec.Spec, error) {
	if f.image != "" && f.container != "" {
		return nil, app.Usagef("--image cannot be combined with --container")
	}
	if f.app != "" && f.container == "" {
		return nil, app.Usagef("--app needs --container")
	}
	if err := checkCPU(f.cpu); err != nil {
		return nil, err
	}
	seed, err := f.cloudInit()
	if err != nil {
		return nil, err
	}
	lan := upNetwork{Name: "lan", Gateway: map[string]bool{"nat": f.nat}}
	if f.nat {
		lan.Outside = "allow"
	}
	guests := upGuests{
		Prefix: "g", Count: f.count, Memory: f.memory, VCPUs: f.vcpus, CPU: f.cpu, Accel: f.accel, Firmware: f.firmware,
		NICs: []map[string]string{{"network": lan.Name}}, CloudInit: seed,
	}
	if f.container == "" {
		guests.Disks = []upDisk{{Name: "root", Image: f.image, Size: f.diskSize}}
	} else {
		guests.Container = &upContainer{Image: anyImage, Disk: f.diskSize, App: f.app}
		guests.CloudInit.User = "root"
	}
	text, err := yaml.Marshal(upSpec{Name: cluster, Networks: []upNetwork{lan}, Guests: []upGuests{guests}})
	if err != nil {
		return nil, err
	}
	if f.container == "" {
		s, _, err := spec.Sent(text)
		return s, inFlags(err)
	}
	s, err := withContainer(text, f.container, nil)
	if err != nil {
		return nil, err
	}
	c := s.Guests[0].Container // which all guests share
	if f.flags.Changed("user") {
		c.User = f.user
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
	c.User = f.user
	if f.userData != "" {
		if c.UserData, err = readText("--user-data", f.userData); err != nil {
			return c, err
		}
		if err := userdata.CheckHostKey(c.UserData); err != nil {
			return c, app.Usagef("--user-data: %w", err)
		}
	}
	for _, file := range f.sshKeys {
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
