package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/cmd/internal/render"
	"fermata/nodeagent"
	"fermata/nodeagent/admission"
	"fermata/nodeagent/lifecycle"
	"fermata/protocol/address"
	"fermata/protocol/identity"
	"fermata/protocol/typed"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/probe"
	"fermata/vmm/yama"
)

// CheckAgent reads the configuration of an agent as its start would, and tries what it names. It changes nothing.
// A check that the agent does not make by itself also belongs in agentStartChecks.
func CheckAgent(ctx context.Context, path string) []doctor.Check {
	var c checks
	var f config.Agent
	if err := config.Read(path, &f); err != nil {
		c.add("settings", "", err)
		return c
	}
	if err := f.Source(path).Enter(); err != nil {
		c.add("network", "", err)
		return c
	}
	key := f.Repository.Key
	f.Repository.Key = config.Key{}
	cfg, _ := agentConfig(f, hclog.NewNullLogger()) // the key and the certificate have their own checks
	_, err := nodeagent.New(cfg)
	c.add("settings", path, withoutCertificate(err)...)
	id := c.certificate(identity.Peer{Role: identity.RoleAgent, Name: f.Name}, f.Files(), f.Plaintext)
	c.repository(ctx, cfg.Repository, key, installationOf(id))
	c.agentStorage(ctx, f)
	c.shutdown(ctx, path, f)
	c.agentAddresses(ctx, f, listenable)
	c.monitoring(ctx, identity.RoleAgent, f.Metrics, f.Traces, f.Plaintext)
	c.coordinators(ctx, f, id)
	c.agentDirectories(f)
	c.memory(f, cfg.Overdrafts())
	c.tier(f)
	c.qemu(ctx, f)
	c.qemuUser(f)
	c.bridges(f.Bridges)
	c.kernelNetwork(f.KernelNetwork)
	c.natAllow(f.NATAllow)
	if err := yama.Obstacle(); err != nil {
		c.add("ptrace", "", warning{fmt.Errorf("guests stay paused while their memory and disks are copied: %w", err)})
	}
	return c
}

// installationOf returns the installation of an agent, or "" if id is nil.
func installationOf(id *identity.Identity) string {
	if id == nil {
		return ""
	}
	return id.Installation()
}

func (c *checks) agentAddresses(ctx context.Context, f config.Agent, port portCheck) {
	var problems []error
	for _, a := range []struct{ listen, daemon, key, advertise string }{
		{f.Listen, "agent", "advertise", f.Advertise},
		{f.FabricListen, "data-plane", "fabric_advertise", f.FabricAdvertise},
	} {
		err := port(ctx, a.listen, a.daemon)
		if err == nil && a.advertise != "" {
			err = reachable(ctx, a.key, a.advertise, a.listen)
		}
		problems = append(problems, err, hidden(ctx, a.listen))
	}
	if f.Listen == f.FabricListen && f.Listen != "" && !strings.HasSuffix(f.Listen, ":0") {
		problems = append(problems, problem("give each its own port", "listen and fabric_listen are both %s", f.Listen))
	}
	if own, err := resolve(ctx, f.Listen); err == nil && own.Addr().IsLoopback() && f.Advertise == "" {
		if hasRemoteCoordinator(ctx, f) {
			problems = append(problems, problem("listen on an address that they can reach",
				"the agent listens on %s, but has coordinators on other machines", own))
		}
	}
	c.add("addresses", f.Listen+", "+f.FabricListen, problems...)
}

// hasCoordinators warns if an agent has none.
func (c *checks) hasCoordinators(f config.Agent) bool {
	if len(f.Coordinators) == 0 {
		c.add("coordinators", "", warning{problem("list them under coordinators", "none, so the node registers nowhere")})
	}
	return len(f.Coordinators) > 0
}

// coordinators connects to each coordinator. One that does not run yet is no reason to fail.
func (c *checks) coordinators(ctx context.Context, f config.Agent, id *identity.Identity) {
	if !c.hasCoordinators(f) || id == nil && !f.Plaintext {
		return
	}
	problems := make([]error, len(f.Coordinators))
	var all sync.WaitGroup
	for i, addr := range f.Coordinators {
		all.Go(func() { problems[i] = greet(ctx, addr, id) })
	}
	all.Wait()
	c.add("coordinators", "connected to "+strings.Join(f.Coordinators, ", "), problems...)
}

// greet connects to a coordinator, and verifies its certificate unless id is nil.
func greet(ctx context.Context, addr string, id *identity.Identity) error {
	ctx, cancel := context.WithTimeout(ctx, answerBudget)
	defer cancel()
	network, to := "tcp", addr
	if path, isUnix := address.Unix(addr); isUnix {
		network, to = "unix", path
	}
	const remedy = "start the coordinator if it does not run yet; else check its address and firewalls"
	conn, err := new(net.Dialer).DialContext(ctx, network, to)
	if op, isOp := errors.AsType[*net.OpError](err); isOp {
		err = op.Err
	}
	if err != nil {
		return warning{problem(remedy, "%s does not answer (%w)", addr, err)}
	}
	defer func() { _ = conn.Close() }() // no data was sent
	if id == nil {
		return nil
	}
	settings := id.Client(identity.RoleCoordinator, "")
	settings.NextProtos = []string{"h2"}
	switch err := tls.Client(conn, settings).HandshakeContext(ctx); {
	case err == nil:
		return nil
	case ctx.Err() != nil: // a coordinator accepts connections while it waits for etcd
		return warning{problem(remedy, "%s does not answer within %s", addr, answerBudget)}
	default:
		return problem("check the address, and that both have certificates from the same authority",
			"%s is no coordinator of this installation: %w", addr, err)
	}
}

func (c *checks) agentDirectories(f config.Agent) {
	var problems []error
	if f.StateDir != "" {
		problems = persistent(string(f.StateDir))
	}
	if os.Geteuid() == 0 {
		problems = append(problems, writable(cmp.Or(string(f.JobsDir), string(admission.DefaultDir))))
	}
	if f.Cgroup != "" && f.Cgroup != lifecycle.NoCgroup {
		problems = append(problems, writable(string(f.Cgroup)))
		if fileSystemOf(string(f.Cgroup)).Type != unix.CGROUP2_SUPER_MAGIC {
			problems = append(problems, fmt.Errorf("cgroup: %s is not on a cgroup2 file system", f.Cgroup))
		}
	}
	if f.SpillDir != "" && !f.NoSpill {
		if err := (nodeagent.Config{SpillDir: string(f.SpillDir)}).SpillObstacle(); err != nil {
			problems = append(problems, warning{fmt.Errorf("spill_dir: %w", err)})
		}
	}
	for _, dir := range f.AllowedPaths {
		if _, err := os.Stat(string(dir)); err != nil {
			problems = append(problems, warning{fmt.Errorf("allowed_paths: %w", err)})
		}
	}
	problems = append(problems, literal("memory_dir", f.MemoryDir), literal("tier.dir", f.Tier.Dir),
		literal("jobs_dir", f.JobsDir), literal("cgroup", f.Cgroup))
	c.add("directories", string(f.StateDir), problems...)
}

// literal warns of a variable in a directory that a reboot may remove. The settings accept it only while a file has
// that very name.
func literal(key string, dir config.Path) error {
	part := typed.Unexpanded("", os.DevNull+"/"+string(dir)) // no file is below a device
	if part == "" {
		return nil
	}
	return warning{problem("write the path in full",
		"%s: %s is not expanded in %s, so the agent will not start once a reboot has removed that directory",
		key, part, dir)}
}

func (c *checks) memory(f config.Agent, overdrafts []error) {
	if f.MemoryDir == "" {
		return // the check of the settings says so
	}
	dir := string(f.MemoryDir)
	found, problems := dir, []error{writable(dir), beyondMachine(f)}
	st := fileSystemOf(dir)
	size := int64(st.Blocks) * st.Bsize
	switch {
	case st.Type != unix.TMPFS_MAGIC && st.Type != unix.HUGETLBFS_MAGIC:
		problems = append(problems, problem("set memory_dir to a directory below /dev/shm",
			"%s is on neither a tmpfs nor a hugetlbfs", f.MemoryDir))
	case qemu.MemoryKind(f.GuestMemory).ExpectAnonymous(dir):
		found = "anonymous"
	case size > 0 && size>>20 < f.MemoryMiB && problems[1] == nil:
		problems = append(problems, warning{problem("enlarge it with mount -o remount,size=…, or lower memory_mib",
			"memory_mib is %d, but the file system of %s holds only %d MiB", f.MemoryMiB, f.MemoryDir, size>>20)})
	case size > 0:
		found += " holds " + render.Bytes(size)
	}
	if problems[1] == nil {
		for _, err := range overdrafts {
			problems = append(problems, warning{err})
		}
	}
	c.add("memory", found, problems...)
}

// beyondMachine returns a problem if the configuration offers guests more memory than the machine has.
func beyondMachine(f config.Agent) error {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return warning{fmt.Errorf("read the size of memory: %w", err)}
	}
	const remedy = "lower it or leave it out, or else the kernel may kill guests"
	if total := int64(info.Totalram * uint64(info.Unit) >> 20); f.MemoryMiB > total {
		return problem(remedy, "memory_mib is %d, but this machine has %d MiB", f.MemoryMiB, total)
	}
	return nil
}

func (c *checks) qemu(ctx context.Context, f config.Agent) {
	info, err := probe.Binary(ctx, string(f.QEMU), nil)
	if err != nil {
		err = problem("install QEMU, or name its binary with the key qemu", "%w", err)
	}
	c.add("qemu", fmt.Sprintf("%s %s", info.Binary, info.Version), err)
}

func (c *checks) qemuUser(f config.Agent) {
	switch jail, err := lifecycle.NewJail(f.QEMUUser, lifecycle.NoCgroup, probe.Info{}, hclog.NewNullLogger()); {
	case err != nil:
		c.add("qemu-user", "", err)
	case os.Geteuid() != 0:
		c.add("qemu-user", fmt.Sprintf("user %d, like the agent", os.Geteuid()))
	case jail.UID == 0 && f.QEMUUser == "":
		c.add("qemu-user", "", warning{problem("map the IDs of fermata-qemu, or else of nobody, into it",
			"QEMU runs as root, because this user namespace has no user for it")})
	case jail.UID == 0:
		c.add("qemu-user", "", warning{problem("remove qemu_user", "QEMU runs as root, without confinement")})
	default:
		c.add("qemu-user", fmt.Sprintf("user %d", jail.UID))
	}
}

func (c *checks) bridges(bridges map[string]string) {
	names := slices.Sorted(maps.Keys(bridges))
	var problems []error
	for _, name := range names {
		const remedy = "create the bridge, or remove it from bridges"
		switch link, err := netlink.LinkByName(bridges[name]); {
		case err != nil:
			problems = append(problems, problem(remedy, "%s: this machine has no device %s", name, bridges[name]))
		case link.Type() != "bridge":
			problems = append(problems, problem(remedy, "%s: %s is not a Linux bridge", name, bridges[name]))
		case link.Attrs().Flags&net.FlagUp == 0:
			problems = append(problems, warning{fmt.Errorf("%s: %s is down", name, bridges[name])})
		}
	}
	c.add("bridges", cmp.Or(strings.Join(names, ", "), "none"), problems...)
}

func (c *checks) kernelNetwork(settings config.KernelNetwork) {
	if settings != (config.KernelNetwork{}) {
		*c = append(*c, doctor.KernelNetwork(settings))
	}
}
