package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/coordinator"
	"fermata/protocol/identity"
)

// CheckCoordinator reads the configuration of a coordinator as its start would, and tries what it names. It
// changes nothing. A check that the coordinator does not make by itself also belongs in coordinatorStartChecks.
func CheckCoordinator(ctx context.Context, path string) []doctor.Check {
	var c, later checks
	var f config.Coordinator
	if err := config.Read(path, &f); err != nil {
		c.add("settings", "", err)
		return c
	}
	if err := f.Source(path).Enter(); err != nil {
		c.add("network", "", err)
		return c
	}
	log := hclog.NewNullLogger()
	cfg, settingsErr := coordinatorSettings(f, log)
	cfg.Identity = later.certificate(identity.Peer{Role: identity.RoleCoordinator}, f.Files(), f.Plaintext)
	etcd, etcdErr := externalEtcd(f)
	etcd.Embedded = embeddedEtcd(f, cfg.Identity, log)
	// The settings of etcd belong to its own check.
	cfg.Etcd.Endpoints = []string{"localhost:2379"}
	_, err := coordinator.New(cfg)
	c.add("settings", path, append(withoutCertificate(err), settingsErr)...)
	c = append(c, later...)

	var installation string
	if cfg.Identity != nil || f.Plaintext {
		installation = coordinator.InstallationID(cfg.Identity)
	}
	c.repository(ctx, cfg.Repository, f.Repository.Key, installation)
	c.coordinatorStorage(ctx, f)
	c.purgeAge(f)
	c.coordinatorAddresses(ctx, f, listenable)
	c.monitoring(ctx, identity.RoleCoordinator, f.Metrics, f.Traces, f.Plaintext)
	c.web(ctx, f, cfg.Identity, listenable)
	if etcdErr != nil {
		c.add("etcd", "", etcdErr)
	} else {
		c.etcd(ctx, f, etcd)
	}
	c.commands(f)
	return c
}

func (c *checks) coordinatorAddresses(ctx context.Context, f config.Coordinator, port portCheck) {
	var problems []error
	for i, addr := range f.Listen {
		problems = append(problems, port(ctx, addr, "coordinator"), hidden(ctx, addr))
		if slices.Contains(f.Listen[:i], addr) && !strings.HasSuffix(addr, ":0") {
			problems = append(problems, fmt.Errorf("listen has %s twice", addr))
		}
	}
	if f.Advertise != "" && errors.Join(problems...) == nil {
		problems = append(problems, reachable(ctx, "advertise", f.Advertise, f.Listen...))
	}
	c.add("addresses", cmp.Or(strings.Join(f.Listen, ", "), "none"), problems...)
}

func (c *checks) etcd(ctx context.Context, f config.Coordinator, etcd coordinator.Etcd) {
	switch err := etcd.Validate(); {
	case err != nil:
		c.add("etcd", "", err)
	case etcd.Embedded != nil:
		c.add("etcd", "embedded, in "+string(f.Etcd.Embedded), persistent(string(f.Etcd.Embedded))...)
	case len(etcd.Endpoints) == 0:
		c.add("etcd", "", problem("set etcd.embedded or etcd.endpoints", "missing"))
	default:
		ctx, cancel := context.WithTimeout(ctx, answerBudget)
		defer cancel()
		problems := []error{etcd.Try(ctx)}
		if f.Etcd.Key != "" {
			problems = append(problems, private(string(f.Etcd.Key)))
		}
		c.add("etcd", "read from "+strings.Join(etcd.Endpoints, ", "), problems...)
	}
}

// commands checks that the site's commands can be executed. It does not run them.
func (c *checks) commands(f config.Coordinator) {
	var programs []string
	var problems []error
	check := func(key string, command config.Command) {
		if len(command.Args) == 0 {
			return
		}
		programs = append(programs, command.Args[0])
		if _, err := exec.LookPath(command.Args[0]); err != nil {
			problems = append(problems, problem("install the program, and make it executable",
				"%s: %s: %w", key, command.Args[0], innermost(err)))
		}
	}
	for i, hook := range f.OnEvent {
		check(fmt.Sprintf("on_event[%d]", i), hook.Command)
	}
	check("fence", f.Fence)
	c.add("commands", cmp.Or(strings.Join(programs, ", "), "none"), problems...)
}

// innermost returns the cause of an error, without what others have added.
func innermost(err error) error {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return err
}
