package compose

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// maxReplicas is the number of guests that a cluster can have.
const maxReplicas = 1024

// Flags are the choices that a user makes without editing the file.
type Flags struct {
	Profiles, EnvFiles, Overrides []string
	Scale, Memory, VCPUs          []string // each [SERVICE=]VALUE
	CPU                           string
	NoBuild                       bool
}

// Given returns one of the flags that have been given, such as --profile, or nothing.
func (f Flags) Given() (flag string) {
	for name, given := range map[string]bool{
		"--profile": f.Profiles != nil, "--env-file": f.EnvFiles != nil, "--override": f.Overrides != nil,
		"--scale": f.Scale != nil, "--service-memory": f.Memory != nil, "--service-vcpus": f.VCPUs != nil,
		"--service-cpu": f.CPU != "", "--no-build": f.NoBuild,
	} {
		if given {
			flag = max(flag, name)
		}
	}
	return flag
}

// perService is a flag whose values are [SERVICE=]VALUE.
type perService struct {
	name   string
	values []string
	parse  func(string) (int64, error)
}

func (f Flags) replicas() perService { return perService{"scale", f.Scale, between(0, maxReplicas)} }
func (f Flags) vcpus() perService    { return perService{"service-vcpus", f.VCPUs, between(1, 255)} }

func (f Flags) memory() perService {
	return perService{"service-memory", f.Memory, func(s string) (int64, error) {
		n, err := typed.Size(s, typed.Byte)
		if err == nil && n < kernelMemory {
			err = errors.New("want at least 128MiB")
		}
		return n, err
	}}
}

func between(least, most int64) func(string) (int64, error) {
	return func(s string) (int64, error) {
		n, err := strconv.ParseInt(s, 10, 64)
		if err != nil || n < least || n > most {
			return 0, fmt.Errorf("want a number from %d to %d", least, most)
		}
		return n, nil
	}
}

func cutService(given string) (service, value string) {
	if service, value, named := strings.Cut(given, "="); named {
		return service, value
	}
	return "", given
}

// of returns the last value that names a service, or else the last that names none, or else usual.
func (p perService) of(service string, usual int64) int64 {
	for _, wanted := range []string{"", service} {
		for _, given := range p.values {
			if name, value := cutService(given); name == wanted {
				usual, _ = p.parse(value) // check has passed
			}
		}
	}
	return usual
}

func (f Flags) check(model *types.Project) (all error) {
	for _, p := range []perService{f.replicas(), f.memory(), f.vcpus()} {
		for _, given := range p.values {
			service, value := cutService(given)
			_, err := p.parse(value)
			if _, known := model.Services[service]; !known && (service != "" || p.name == "scale") {
				err = fmt.Errorf("want one of these services before =: %s", strings.Join(model.ServiceNames(), ", "))
			}
			all = errors.Join(all, fault.Wrap(fault.Invalid, err, "--%s %q", p.name, given))
		}
	}
	return all
}
