package lab

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"fermata/protocol/identity"
)

const (
	etcdProgram = "etcd"
	etcdMembers = 3

	// minLeaderTTL is the shortest lease that etcd grants with its default election timeout.
	minLeaderTTL = 2 * time.Second
)

// runsEtcd reports whether the lab runs etcd members as processes of their own.
func (c *Config) runsEtcd() bool { return c.Coordinators > 1 && len(c.Etcd) == 0 }

// coordinatorSettings holds the settings that the lab writes to a coordinator's
// configuration file.
type coordinatorSettings struct {
	Listen      []string      `yaml:"listen"`
	Repository  string        `yaml:"repository"`
	KeyFile     string        `yaml:"repository_key_file,omitempty"`
	Certificate string        `yaml:"certificate"`
	Key         string        `yaml:"key"`
	CA          string        `yaml:"ca"`
	Etcd        etcdSettings  `yaml:"etcd"`
	Lease       time.Duration `yaml:"node_lease_ttl,omitempty"`

	Monitor monitorSettings `yaml:",inline"`
}

type etcdSettings struct {
	Endpoints []string      `yaml:"endpoints,omitempty"`
	Embedded  string        `yaml:"embedded,omitempty"`
	LeaderTTL time.Duration `yaml:"leader_ttl,omitempty"`
}

func (l *lab) coordinatorAddresses() (all []string) {
	for _, p := range l.coordinators {
		all = append(all, p.service)
	}
	return all
}

// startCoordinator starts coordinator i, counted from 0.
func (l *lab) startCoordinator(i int) (*daemon, error) {
	at := l.coordinators[i]
	certs := filepath.Join(l.layout.certs(), "coordinator")
	s := coordinatorSettings{
		Repository: l.cfg.Repository, KeyFile: RepositoryKeyFile(l.cfg.Dir), Lease: l.cfg.Lease,
		Listen:      []string{"unix:" + l.layout.socket(i), at.service},
		Certificate: certs + ".crt", Key: certs + ".key", CA: filepath.Join(l.layout.certs(), identity.CACertFile),
		Monitor: l.monitorSettings(at),
	}
	switch {
	case l.cfg.runsEtcd():
		for member := range etcdMembers {
			s.Etcd.Endpoints = append(s.Etcd.Endpoints, etcdURL(portEtcd, member))
		}
	case len(l.cfg.Etcd) > 0:
		s.Etcd.Endpoints = l.cfg.Etcd
	default:
		s.Etcd.Embedded = l.layout.etcd()
	}
	if l.cfg.Lease != 0 && l.cfg.Coordinators > 1 {
		s.Etcd.LeaderTTL = max((l.cfg.Lease / 2).Truncate(time.Second), minLeaderTTL)
	}
	dir := l.layout.coordinator(i)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create directory of a coordinator: %w", err)
	}
	config := filepath.Join(dir, "coordinator.yaml")
	if err := writeSettings(config, s); err != nil {
		return nil, err
	}
	return start(filepath.Base(dir), at.ns, l.command("coordinator", "--config", config),
		filepath.Join(dir, "coordinator.log"), filepath.Join(dir, "coordinator.pid"))
}

// etcdURL returns an address of member i. first is the port of member 0.
func etcdURL(first, i int) string { return "http://" + address(hubAddress(), first+i) }

// startEtcd starts member i of the lab's etcd, in the lab's namespace.
func (l *lab) startEtcd(i int) (*daemon, error) {
	dir := l.layout.etcdMember(i)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create directory of an etcd member: %w", err)
	}
	var members []string
	for m := range etcdMembers {
		members = append(members, filepath.Base(l.layout.etcdMember(m))+"="+etcdURL(portEtcdPeer, m))
	}
	client, peer := etcdURL(portEtcd, i), etcdURL(portEtcdPeer, i)
	cmd := exec.Command(etcdProgram,
		"--name", filepath.Base(dir), "--data-dir", filepath.Join(dir, "data"), "--logger", "zap", "--log-level", "warn",
		"--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", strings.Join(members, ","),
	)
	cmd.Env = append(os.Environ(), "NO_PROXY=*") // members would call each other through http_proxy
	return start("etcd member "+filepath.Base(dir), nil, cmd, filepath.Join(dir, "etcd.log"), filepath.Join(dir, "etcd.pid"))
}
