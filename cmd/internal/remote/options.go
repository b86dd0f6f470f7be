// Package remote connects operator commands to the coordinator. It finds the
// coordinator's address and the operator's certificate in flags, the environment
// or the machine's configuration.
package remote

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"fermata/cmd/internal/setting"
	"fermata/protocol/client"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/typed"
)

// Environment variables that replace flags.
const (
	EnvCoordinator = "FERMATA_COORDINATOR" // --coordinator
	EnvCerts       = "FERMATA_CERTS"       // directory of operator.crt, operator.key and ca.crt
	EnvLab         = "FERMATA_LAB"         // --lab

	EnvJob     = "FERMATA_JOB"      // ID of the batch job whose certificate and coordinators to use
	EnvJobsDir = "FERMATA_JOBS_DIR" // jobs_dir of the node's agent
)

// ConfigDir is the directory of operator.yaml, which says where the coordinators
// are. It also holds the operator's certificate, unless operator.yaml names another
// directory for that.
const ConfigDir = "/etc/fermata"

// maxCoordinators is far more than a site has.
const maxCoordinators = 1024

// Options holds the flags that name the coordinator and the operator's certificate.
type Options struct {
	Coordinator []string
	Cert        string
	Key         string
	CA          string
	Plaintext   bool
	Lab         string

	// ConfigDir replaces the constant ConfigDir if it is not empty.
	ConfigDir string
}

// Target says where the coordinators are and how to authenticate to them.
type Target struct {
	Addresses []string       // at least one
	Plaintext bool           // connect without TLS and ignore Files
	Files     identity.Files // the operator's certificate and key, and the authority's certificate
}

// machineConfig is the content of operator.yaml, in which unknown keys are errors:
//
//	coordinator: [head1:7410, head2:7410]
//	certs: /etc/fermata
type machineConfig struct {
	Coordinator []string     `yaml:"coordinator" as:"hosts"`
	Certs       setting.Path `yaml:"certs"`
}

// Resolve combines the sources. Flags override the environment, which overrides the
// machine's configuration. Of two flags or two variables, a coordinator address
// overrides a lab. Without any of these, an ordinary user's commands go to OwnLab.
func (o Options) Resolve(getenv func(string) string) (Target, error) {
	if id := getenv(EnvJob); id != "" && len(o.Coordinator) == 0 && o.Lab == "" && o.Cert == "" {
		job, err := FindJob(getenv, JobID(id))
		return JobTarget(job), err
	}
	if lab, applies := o.OwnLab(getenv); applies {
		return o.resolveOwn(lab)
	}
	dir := first(o.ConfigDir, ConfigDir)
	machine, err := readMachineConfig(filepath.Join(dir, "operator.yaml"), getenv)
	if err != nil {
		return Target{}, err
	}
	named, err := typed.Hosts(strings.TrimSpace(getenv(EnvCoordinator)), maxCoordinators)
	if err != nil {
		return Target{}, fault.Wrap(fault.Invalid, err, "%s", EnvCoordinator)
	}
	t := Target{Plaintext: o.Plaintext, Addresses: firstList(
		o.Coordinator, labAddress(o.Lab), named, labAddress(getenv(EnvLab)), machine.Coordinator)}
	if len(t.Addresses) == 0 {
		return Target{}, o.noCoordinator()
	}
	if err := t.config().Check(); err != nil {
		return Target{}, err
	}
	if t.Plaintext {
		if o.Cert != "" || o.Key != "" || o.CA != "" {
			return Target{}, fault.New(fault.Invalid, "--plaintext excludes --cert, --key and --ca")
		}
		return t, nil
	}
	var files identity.Files
	switch {
	case o.Lab != "":
		files = client.Lab(o.Lab).Files
	case getenv(EnvCerts) == "" && getenv(EnvLab) != "":
		files = client.Lab(getenv(EnvLab)).Files
	default:
		files = client.Site(first(getenv(EnvCerts), string(machine.Certs), dir)).Files
	}
	t.Files = identity.Files{Cert: first(o.Cert, files.Cert), Key: first(o.Key, files.Key), CA: first(o.CA, files.CA)}
	return t, nil
}

func (o Options) noCoordinator() error {
	return fault.New(fault.Invalid, "no coordinator: name it with --coordinator or --lab, %s or %s, or in %s",
		EnvCoordinator, EnvLab, filepath.Join(first(o.ConfigDir, ConfigDir), "operator.yaml"))
}

func readMachineConfig(path string, getenv func(string) string) (c machineConfig, err error) {
	err = setting.Reader{Getenv: getenv}.Read(path, &c)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return c, nil
	}
	return c, fmt.Errorf("read configuration: %w", err)
}

func labAddress(dir string) []string {
	if dir == "" {
		return nil
	}
	return client.Lab(dir).Addresses
}

func first(words ...string) string {
	for _, w := range words {
		if w != "" {
			return w
		}
	}
	return ""
}

func firstList(lists ...[]string) []string {
	for _, l := range lists {
		if len(l) > 0 {
			return l
		}
	}
	return nil
}
