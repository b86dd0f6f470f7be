// Package rig runs an installation of Fermata whose parts can be broken one by one. Unlike in a lab, each host has its
// own mounts, each directory is a file system, and agents may have any settings. It needs nothing of the binary but
// its documented configuration, so it also runs earlier releases.
//
// A rig lives in a process that Isolated has started, and ends with it.
package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"fermata/experiments/internal/cephfs"
	"fermata/experiments/result"
	"fermata/protocol/client"
	"fermata/protocol/identity"
)

// root holds the files of a rig, under a name that is short enough for sockets. Only the rig sees what it mounts there.
const root = "/run/lock"

// Config describes an installation.
type Config struct {
	Fermata string // absolute path of the binary
	Dir     string // for the logs; exists
	Lease   time.Duration
	Encrypt bool
	Debug   bool   // the agents log at that level
	Ceph    bool   // the repository is on CephFS, and not on a tmpfs
	OnDisk  bool   // it is in Dir
	Cgroup  string // a control group in which the nodes make those of their guests; optional
	TierMiB int    // 0: no tiers
	NodeMiB int    // the memory that each node offers
	Nodes   []NodeConfig

	ContainerKernel string // the site's, as a name for Path; optional
}

// NodeConfig describes a node.
type NodeConfig struct {
	Settings  string // further lines of agent.yaml
	HugePages bool   // memory_dir has transparent huge pages
}

// Rig is a running installation. Its methods may be called concurrently.
type Rig struct {
	Head  *Host // runs the coordinator with its etcd, and the commands
	Nodes []*Host
	Ceph  *cephfs.FS // nil without Config.Ceph

	cfg     Config
	watcher watcher
}

// Start starts the daemons, but does not wait for them.
func Start(ctx context.Context, cfg Config) (*Rig, error) {
	r := &Rig{cfg: cfg}
	r.Head = &Host{Name: "head", rig: r, address: "10.99.0.1", role: Coordinator}
	for i := range cfg.Nodes {
		r.Nodes = append(r.Nodes,
			&Host{Name: fmt.Sprint("n", i+1), rig: r, address: fmt.Sprint("10.99.0.", 11+i), role: Agent})
	}
	for _, part := range []func() error{enter, r.mount, r.configure} {
		if err := part(); err != nil {
			return nil, err
		}
	}
	if err := r.watch(ctx); err != nil {
		return nil, err
	}
	for _, h := range r.Hosts() {
		if err := h.connect(); err != nil {
			return nil, err
		}
	}
	if cfg.Ceph {
		if err := r.mountCeph(ctx); err != nil {
			return nil, err
		}
	}
	if err := r.createRepository(ctx); err != nil {
		return nil, err
	}
	for _, h := range r.Hosts() {
		go h.supervise(ctx)
	}
	return r, nil
}

// Hosts returns the head and the nodes.
func (r *Rig) Hosts() []*Host { return append([]*Host{r.Head}, r.Nodes...) }

// Path returns the path of a file that all hosts see, and that ends with the rig. The names are those of a lab.
func (r *Rig) Path(names ...string) string {
	return filepath.Join(root, filepath.Join(names...))
}

// Console returns the socket of a guest's serial port.
func (r *Rig) Console(node, cluster, guest string) string {
	return r.Path(node, string(State), "guests", cluster+"."+guest, "console.sock")
}

// Dial connects to the coordinator.
func (r *Rig) Dial(ctx context.Context) (*client.Client, error) {
	return client.Dial(ctx, client.Lab(r.Path()))
}

// Command returns an operator's command. The end of ctx is a Ctrl-C.
func (r *Rig) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := r.Head.command(ctx, append([]string{r.cfg.Fermata, "--lab", r.Path()}, args...)...)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	if r.cfg.ContainerKernel != "" {
		cmd.Env = append(os.Environ(), "FERMATA_CONTAINER_KERNEL="+r.Path(r.cfg.ContainerKernel))
	}
	return cmd
}

func (r *Rig) createRepository(ctx context.Context) error {
	args := []string{r.cfg.Fermata, "repo", "create", r.Head.Dir(Repository)}
	if r.cfg.Encrypt {
		if err := run(exec.Command(r.cfg.Fermata, "repo", "key", "create", r.Path("repository.key"))); err != nil {
			return err
		}
		args = append(args, "--key-file", r.Path("repository.key"))
	}
	return run(r.Head.command(ctx, args...))
}

const (
	headSettings = `listen: ["unix:%s", "%s:7410"]
node_lease_ttl: %s
etcd: {embedded: %s}
`
	nodeSettings = `name: %s
listen: %[2]s:7420
fabric_listen: %[2]s:7421
coordinators: ["%s:7410"]
state_dir: %s
memory_dir: %s
jobs_dir: %s
allowed_paths: [%s]
bridges: {outside: br0}
memory_mib: %d
qemu: %s
`
)

// configure writes the certificates and the settings.
func (r *Rig) configure() error {
	certs := r.Path("certs")
	if err := identity.CreateCA(certs, 0); err != nil {
		return err
	}
	operator := identity.Request{Role: identity.RoleOperator, Name: "operator"}
	_, err := identity.Issue(certs, operator, filepath.Join(certs, operator.Name))
	err = errors.Join(err, os.Mkdir(r.Path(failpointsDir), 0o700), r.Head.configure(identity.RoleCoordinator,
		fmt.Sprintf(headSettings, r.Path("coordinator.sock"), r.Head.address, r.cfg.Lease, r.Path(etcdDir))))
	for i, n := range r.Nodes {
		settings := fmt.Sprintf(nodeSettings,
			n.Name, n.address, r.Head.address, n.Dir(State), n.Dir(Memory), r.Path(n.Name, "jobs"), r.Path(), r.cfg.NodeMiB,
			r.Path(result.QEMU))
		settings += "cgroup: " + n.cgroup() + "\n"
		if r.cfg.TierMiB > 0 {
			settings += fmt.Sprintf("tier: {dir: %s, size_mib: %d}\n", n.Dir(Tier), r.cfg.TierMiB)
		}
		err = errors.Join(err, n.configure(identity.RoleAgent, settings+r.cfg.Nodes[i].Settings))
	}
	return err
}

func (h *Host) configure(role identity.Role, settings string) error {
	r := h.rig
	prefix := r.Path("certs", h.Name)
	request := identity.Request{Role: role, Name: h.Name, Hosts: []string{h.address}}
	if _, err := identity.Issue(r.Path("certs"), request, prefix); err != nil {
		return err
	}
	settings += fmt.Sprintf("certificate: %[1]s.crt\nkey: %[1]s.key\nca: %s\nrepository: %s\n",
		prefix, r.Path("certs", identity.CACertFile), h.Dir(Repository))
	if r.cfg.Encrypt {
		settings += "repository_key_file: " + r.Path("repository.key") + "\n"
	}
	return os.WriteFile(r.Path(h.Name+".yaml"), []byte(settings), 0o600)
}
