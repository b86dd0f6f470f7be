package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"go.yaml.in/yaml/v3"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/remote"
	"fermata/imageio/repository"
	"fermata/internal/bundled"
	"fermata/nodeagent"
	"fermata/nodeagent/lifecycle"
	"fermata/protocol/identity"
	"fermata/protocol/typed"
)

const (
	smallGuestMiB = 64
	diskBytes     = 1 << 20

	// endBudget limits the wait for a daemon to end, before it is killed.
	endBudget = time.Minute
)

// site is the private installation of a trial: a coordinator, an agent and a repository in a temporary directory.
// It has an authority of its own, so that nobody else can command its agent.
type site struct {
	program string       // the fermata binary
	agent   config.Agent // of this node

	dir, memoryDir string
	guestMiB       int64
	daemons        []*process
	made           []*scratchDir
	leftovers      error // why the files of an earlier trial could not be removed
}

// process is a daemon of a site.
type process struct {
	name   string
	cmd    *exec.Cmd
	tether *os.File      // closing it ends the daemon
	ended  chan struct{} // closed when cmd has been waited for
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }
func (s *site) disk() string            { return s.path("images/disk") }
func (s *site) socket() string          { return s.path("c.sock") }

func (s *site) files(role identity.Role) identity.Files {
	prefix := s.path(string(role))
	return identity.Files{Cert: prefix + ".crt", Key: prefix + ".key", CA: s.path(identity.CACertFile)}
}

func (s *site) target() remote.Target {
	return remote.Target{Addresses: []string{"unix:" + s.socket()}, Files: s.files(identity.RoleOperator)}
}

func (s *site) listens() bool {
	_, err := os.Lstat(s.socket())
	return err == nil
}

// create writes the files of the site. They lie on the file systems that the node's agent would use.
func (s *site) create(ctx context.Context) (err error) {
	parent := ""
	if info, err := os.Stat(string(s.agent.StateDir)); err == nil && info.IsDir() {
		parent = string(s.agent.StateDir)
	}
	if parent, err = typed.Abs(cmp.Or(parent, os.TempDir())); err != nil {
		return err
	}
	memoryParent := Existing(cmp.Or(string(s.agent.MemoryDir), shmDir))
	s.leftovers = errors.Join(removeAbandoned(ctx, parent), removeAbandoned(ctx, memoryParent))
	if s.dir, err = s.makeDir(parent); err != nil {
		return err
	}
	if s.memoryDir, err = s.makeDir(memoryParent); err != nil {
		return err
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(s.memoryDir, &fs); err != nil {
		return &os.PathError{Op: "statfs", Path: s.memoryDir, Err: err}
	}
	s.guestMiB = max(smallGuestMiB, fs.Bsize>>20) // at least one huge page

	if err := identity.CreateCA(s.dir, 0); err != nil {
		return err
	}
	for _, role := range []identity.Role{identity.RoleCoordinator, identity.RoleAgent, identity.RoleOperator} {
		if _, err := identity.Issue(s.dir, identity.Request{Role: role, Name: trialName}, s.path(string(role))); err != nil {
			return err
		}
	}
	if _, err := repository.Create(ctx, repository.Config{Dir: s.path("repository")}); err != nil {
		return err
	}
	disk := make([]byte, diskBytes)
	copy(disk, bootSector)
	copy(disk[510:], []byte{0x55, 0xaa})
	if err := errors.Join(os.Mkdir(filepath.Dir(s.disk()), 0o700), os.WriteFile(s.disk(), disk, 0o600)); err != nil {
		return err
	}
	return errors.Join(s.configureCoordinator(), s.configureAgent())
}

// makeDir returns a new directory below parent, which Close removes.
func (s *site) makeDir(parent string) (string, error) {
	d, err := newScratchDir(parent)
	if err != nil {
		return "", err
	}
	s.made = append(s.made, d)
	return d.path, nil
}

func (s *site) configureCoordinator() error {
	id := s.files(identity.RoleCoordinator)
	c := config.Coordinator{
		Listen: s.target().Addresses, Repository: config.Repository{Dir: config.Path(s.path("repository"))},
		Certificate: config.Path(id.Cert), Key: config.Path(id.Key), CA: config.Path(id.CA),
		NodeLeaseTTL: stepBudget, // a busy machine is not a broken one
	}
	c.Etcd.Embedded, c.Etcd.LeaderTTL, c.Timeouts.Status = config.Path(s.path("etcd")), stepBudget, signBudget
	return writeConfiguration(s.path("coordinator.yaml"), c)
}

// configureAgent keeps the settings of the node that concern guests, and replaces those that concern the site.
func (s *site) configureAgent() error {
	addresses, err := freeAddresses(2)
	if err != nil {
		return err
	}
	a, id := s.agent, s.files(identity.RoleAgent)
	a.Name, a.MemoryDir = trialName, config.Path(s.memoryDir)
	a.StateDir, a.JobsDir = config.Path(s.path("state")), config.Path(s.path("jobs"))
	a.Repository, a.Storage = config.Repository{Dir: config.Path(s.path("repository"))}, config.Agent{}.Storage
	a.Listen, a.FabricListen, a.Advertise, a.FabricAdvertise = addresses[0], addresses[1], "", ""
	a.Coordinators, a.AllowedPaths = s.target().Addresses, []config.Path{config.Path(filepath.Dir(s.disk()))}
	a.Certificate, a.Key, a.CA = config.Path(id.Cert), config.Path(id.Key), config.Path(id.CA)
	a.Plaintext, a.FabricPlaintext = false, false
	a.MemoryMiB, a.AgentMiB, a.CaptureMiB = s.guestMiB, 0, 2*s.guestMiB
	a.Bridges, a.JobBridges, a.NoPacing, a.Tier = nil, nil, true, config.Tier{}
	a.KernelNetwork = config.KernelNetwork{}                // an agent would put its filter on the interface
	a.Metrics, a.Traces = config.Metrics{}, config.Traces{} // the node's own agent may have that port
	// An agent would create it, or share the default with the node's.
	if _, err := os.Stat(string(a.Cgroup)); err != nil {
		a.Cgroup = lifecycle.NoCgroup
	}
	return writeConfiguration(s.path("agent.yaml"), a)
}

// freeAddresses returns addresses on loopback at which nothing listens.
func freeAddresses(n int) (addresses []string, err error) {
	for range n {
		l, listenErr := net.Listen("tcp", "127.0.0.1:0")
		if listenErr != nil {
			return nil, listenErr
		}
		defer func() { err = errors.Join(err, l.Close()) }()
		addresses = append(addresses, l.Addr().String())
	}
	return addresses, nil
}

// writeConfiguration writes the settings that differ from their zero values.
func writeConfiguration[T config.Agent | config.Coordinator](path string, settings T) error {
	var all, zero yaml.Node
	if err := errors.Join(all.Encode(settings), zero.Encode(*new(T))); err != nil {
		return err
	}
	dropEqual(&all, &zero)
	data, err := yaml.Marshal(&all)
	if err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o600)
}

// dropEqual removes the keys of the mapping n whose values are those in zero, the encoding of the same struct.
func dropEqual(n, zero *yaml.Node) {
	for i := len(zero.Content) - 1; i > 0; i -= 2 {
		value := n.Content[i]
		if value.Kind == yaml.MappingNode {
			dropEqual(value, zero.Content[i])
		}
		if len(value.Content) == 0 && value.Value == zero.Content[i].Value {
			n.Content = slices.Delete(n.Content, i-1, i+1)
		}
	}
}

// tethered is a script that becomes its arguments, which get one SIGINT when standard input ends. So they end even
// if this process is killed. PR_SET_PDEATHSIG would send a signal for each of our threads, and at a second one, the
// agent leaves its guest behind.
const tethered = `exec 3<&0 </dev/null; (read -r line <&3; kill -INT $$) & exec "$@" 3<&-`

// start starts a daemon.
func (s *site) start(name string, args ...string) error {
	log, err := os.Create(s.path(name + ".log"))
	if err != nil {
		return err
	}
	theirs, tether, err := os.Pipe()
	if err != nil {
		return errors.Join(err, log.Close())
	}
	cmd := exec.Command(bundled.Shell(), "-c", tethered, "sh", s.program, name, "--config", s.path(name+".yaml"))
	cmd.Args = append(cmd.Args, args...)
	// The group also keeps the daemon's process ID from being used again before the signal is sent.
	cmd.Stdin, cmd.Stderr, cmd.SysProcAttr = theirs, log, &syscall.SysProcAttr{Setpgid: true}
	cmd.ExtraFiles = []*os.File{nil} // the script uses descriptor 3
	for _, d := range s.made {       // so that no doctor removes it before the daemon has ended its guest
		cmd.ExtraFiles = append(cmd.ExtraFiles, d.mark)
	}
	if err := errors.Join(cmd.Start(), theirs.Close(), log.Close()); cmd.Process == nil {
		return errors.Join(err, tether.Close())
	}
	p := &process{name: name, cmd: cmd, tether: tether, ended: make(chan struct{})}
	go func() {
		defer close(p.ended)
		_ = cmd.Wait() // its log has the reason
	}()
	s.daemons = append(s.daemons, p)
	return nil
}

// ended returns the last words of a daemon that has ended, or nil if all of them run.
func (s *site) ended() error {
	for _, p := range s.daemons {
		select {
		case <-p.ended:
			log, _ := os.ReadFile(s.path(p.name + ".log")) // the status is better than nothing
			lines := strings.Split(strings.TrimSpace(string(log)), "\n")
			last := strings.TrimPrefix(strings.TrimPrefix(lines[len(lines)-1], "fermata: "), s.path(p.name+".yaml: "))
			return fmt.Errorf("%s (%s)", last, p.cmd.ProcessState)
		default:
		}
	}
	return nil
}

// Close ends the guest and the daemons, and removes the site's files.
func (s *site) Close() error {
	var errs []error
	for _, p := range slices.Backward(s.daemons) {
		errs = append(errs, p.tether.Close())
		select {
		case <-p.ended:
		case <-time.After(endBudget):
			errs = append(errs, fmt.Errorf("the %s of the trial did not end", p.name), p.cmd.Process.Kill())
			<-p.ended
		}
	}
	if len(s.daemons) > 1 {
		ctx, cancel := context.WithTimeout(context.Background(), endBudget)
		defer cancel()
		errs = append(errs, nodeagent.EndHelpers(ctx, s.path("state")))
	}
	for _, d := range s.made {
		errs = append(errs, d.Close())
	}
	return errors.Join(append(errs, s.leftovers)...)
}
