package compose

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/spf13/pflag"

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

// Add declares the flags.
func (f *Flags) Add(set *pflag.FlagSet) {
	set.StringArrayVar(&f.Profiles, "profile", nil, "Compose: also start this `profile`")
	set.StringArrayVar(&f.EnvFiles, "env-file", nil, "Compose: read this `file` instead of .env")
	set.StringArrayVar(&f.Overrides, "override", nil, "Compose: merge this `file` into it")
	set.StringArrayVar(&f.Scale, "scale", nil, "Compose: replicas, as `SERVICE=N`")
	set.StringArrayVar(&f.Memory, "service-memory", nil, "Compose: memory, as [SERVICE=]`SIZE`")
	set.StringArrayVar(&f.VCPUs, "service-vcpus", nil, "Compose: processors, as [SERVICE=]`N`")
	set.StringVar(&f.CPU, "service-cpu", "", "Compose: CPU `model` of QEMU, or host")
	set.BoolVar(&f.NoBuild, "no-build", false, "Compose: use the images that exist")
}

// Given returns one of the flags that have been given, such as --profile, or nothing.
func (f Flags) Given() (flag string) {
	var bound Flags
	set := pflag.NewFlagSet("", pflag.ContinueOnError)
	bound.Add(set)
	bound = f
	set.VisitAll(func(one *pflag.Flag) {
		if one.Value.String() != one.DefValue {
			flag = "--" + one.Name
		}
	})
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
