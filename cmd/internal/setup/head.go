package setup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/daemon"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/repo"
	"fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/internal/atomicfile"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
	"fermata/protocol/typed"
	"fermata/vmm/qemu"
)

// head describes the head node that "init" is to set up.
type head struct {
	dir, name, address string
	repository         config.Repository
	encrypt            bool
	etcd               etcd
	standbys           []string
	hosts              []string // further ones for the web page

	network network
	group   string
}

// etcd describes an external etcd.
type etcd struct {
	endpoints                         []string
	ca, cert, key, user, passwordFile string
}

// stateDir is the state directory of the agent. The embedded etcd is below it.
const stateDir = "/var/lib/fermata"

// The files of a head node are first made in draftDir, which becomes planDir when they are complete. They are
// copied from there, so that a second run can complete the work of a killed one with the same keys.
const (
	draftDir = ".init.draft"
	planDir  = ".init"
)

// headFiles lists the files of a head node in the order of writing. The configuration comes last, so that no
// daemon can start before its certificate is there.
var headFiles = []string{
	authorityKey, identity.CACertFile,
	"coordinator.key", coordinatorCert, "agent.key", "agent.crt", operatorKey, "operator.crt",
	identity.IssuedFile,
	coordinatorYAML, agentYAML, operatorYAML,
}

// headFilesIn returns headFiles, without the register if dir lacks it, as after a run that an earlier release began.
func headFilesIn(dir string) []string {
	_, err := os.Lstat(filepath.Join(dir, identity.IssuedFile))
	return slices.DeleteFunc(slices.Clone(headFiles), func(name string) bool {
		return name == identity.IssuedFile && errors.Is(err, fs.ErrNotExist)
	})
}

// create sets up the head node.
func (h head) create(ctx context.Context) (_ result, err error) {
	defer func() { err = classify(err) }()
	warnings, err := h.complete(ctx)
	if err != nil {
		return result{}, err
	}
	configuration, err := h.configuration()
	if err != nil {
		return result{}, err
	}
	if _, err := h.unfinished(configuration); err != nil {
		return result{}, err
	}
	exists, err := h.checkRepository(ctx)
	if err != nil {
		return result{}, err
	}

	d, err := lockDirectory(h.dir, h.group)
	if err != nil {
		return result{}, err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	files, err := h.unfinished(configuration) // again, under the lock
	if err != nil {
		return result{}, err
	}
	if !exists {
		if err := h.createRepository(ctx, d); err != nil {
			return result{}, err
		}
	}
	if files == nil {
		if files, err = h.plan(ctx, configuration); err != nil {
			return result{}, err
		}
	}
	if err := d.write(files, false); err != nil {
		return result{}, err
	}
	if err := h.discardPlan(); err != nil {
		return result{}, err
	}
	return h.result(warnings), nil
}

func (h head) result(warnings []string) result {
	r := result{
		Name: h.name, Address: h.address, Repository: string(h.repository.Dir), Dir: h.dir,
		Files: headFilesIn(h.dir), Warnings: warnings, Next: startCommands(h.dir, "coordinator", "agent"),
	}
	if h.encrypt {
		r.Files = append(r.Files, repositoryKey)
		r.Warnings = append(r.Warnings,
			"without "+string(h.repository.Key.File)+", all checkpoints are lost; keep a copy on another machine")
	}
	nodes, bundle := "fermata node list", "fermata init bundle"
	if h.dir != remote.ConfigDir {
		at := net.JoinHostPort(h.address, coordinatorPort)
		nodes = fmt.Sprintf("%s=%s %s --coordinator %s", remote.EnvCerts, text.Command(h.dir), nodes, text.Command(at))
		bundle += " --dir " + text.Command(h.dir)
	}
	r.Next = append(r.Next, nodes)
	if len(h.standbys) > 0 {
		r.Next = append(r.Next, bundle+" --standby NAME  # for each standby coordinator")
	}
	if !isLoopback(h.address) {
		r.Next = append(r.Next, bundle+" NAME  # for each further node")
	}
	return r
}

// complete checks the flags and fills in the defaults.
func (h *head) complete(ctx context.Context) (warnings []string, err error) {
	if h.dir == "" || h.repository.Dir == "" {
		return nil, app.Usagef("--dir and --repository must not be empty")
	}
	for _, path := range []*string{
		&h.dir, (*string)(&h.repository.Dir), (*string)(&h.repository.Key.File),
		&h.etcd.ca, &h.etcd.cert, &h.etcd.key, &h.etcd.passwordFile,
	} {
		if *path != "" {
			if *path, err = typed.Abs(*path); err != nil {
				return nil, err
			}
		}
	}
	if h.encrypt {
		if h.repository.Key != (config.Key{}) {
			return nil, app.Usagef("--encrypt creates a key; do not combine it with --key-file or --key-command")
		}
		h.repository.Key.File = config.Path(filepath.Join(h.dir, repositoryKey))
	}
	if h.name == "" {
		if h.name, err = h.network.hostname(); err != nil {
			return nil, fmt.Errorf("read the host name: %w", err)
		}
		h.name, _, _ = strings.Cut(h.name, ".")
	}
	if err := (identity.Peer{Role: identity.RoleAgent, Name: h.name}).Validate(); err != nil {
		return nil, fault.WithHint(app.Usage(err), "choose another with --name")
	}
	if err := checkHosts(h.hosts); err != nil {
		return nil, err
	}
	if err := h.checkEtcd(); err != nil {
		return nil, err
	}
	return h.completeAddress(ctx)
}

func (h *head) completeAddress(ctx context.Context) (warnings []string, err error) {
	warnings = []string{}
	if h.address == "" {
		h.address = h.network.ownAddress(ctx)
	} else if h.address, err = parseHost("--address", h.address); err != nil {
		return nil, err
	}
	ip, notIP := netip.ParseAddr(h.address)
	switch {
	case isLoopback(h.address):
		warnings = append(warnings, "the address is "+h.address+" (loopback), so no other machine can join")
	case notIP == nil && !h.network.isLocal(ip):
		return nil, app.Usagef("--address %s: this machine does not have that address", h.address)
	case notIP != nil && len(h.network.lookup(ctx, h.address)) == 0:
		return nil, app.Usagef("--address %s: this machine cannot resolve that name", h.address)
	}
	return warnings, nil
}

func (h *head) checkEtcd() (err error) {
	e := h.etcd
	if len(e.endpoints) == 0 {
		if len(h.standbys) > 0 || e.ca+e.cert+e.key+e.user+e.passwordFile != "" {
			return app.Usagef("--standby and the flags --etcd-… need an external etcd; name it with --etcd")
		}
		return nil
	}
	for i := range h.standbys {
		if h.standbys[i], err = parseHost("--standby", h.standbys[i]); err != nil {
			return err
		}
	}
	var f config.Coordinator
	f.Etcd.Endpoints, f.Etcd.Username, f.Etcd.PasswordFile = e.endpoints, e.user, config.Path(e.passwordFile)
	f.Etcd.CA, f.Etcd.Certificate, f.Etcd.Key = config.Path(e.ca), config.Path(e.cert), config.Path(e.key)
	return daemon.ValidateEtcd(f)
}

// configuration returns the configuration files.
func (h head) configuration() ([]file, error) {
	var coordinators []string
	for _, host := range append([]string{h.address}, h.standbys...) {
		coordinators = append(coordinators, net.JoinHostPort(host, coordinatorPort))
	}
	const comment = "Configuration of the %[1]s. After a change, run: fermata %[1]s --check"

	c := newSettings(fmt.Sprintf(comment, "coordinator"))
	c.setCoordinator(h.address)
	h.setRepository(c)
	c.setCertificate(h.dir, identity.RoleCoordinator)
	c.put("etcd", h.etcd.settings().node, "")

	a := newSettings(fmt.Sprintf(comment, "agent"))
	a.setNode(h.name, h.address)
	a.put("coordinators", list(coordinators...), "")
	a.set("state_dir", stateDir, "local and persistent")
	a.set("memory_dir", "/dev/shm/fermata", "guest memory; on a tmpfs or hugetlbfs")
	a.set("guest_memory", string(qemu.MemoryHuge), "guests under KVM keep huge pages; shared lets branches share")
	h.setRepository(a)
	a.setCertificate(h.dir, identity.RoleAgent)
	a.put("allowed_paths", list("/srv", "/boot"), "whoever may start a cluster can read all files below these")

	coordinator, errC := c.file(coordinatorYAML)
	agent, errA := a.file(agentYAML)
	operator, errO := operatorFile(h.dir, coordinators)
	return []file{coordinator, agent, operator}, errors.Join(errC, errA, errO)
}

func (h head) setRepository(s settings) {
	s.set("repository", string(h.repository.Dir), "at the same path on all nodes")
	s.set("repository_key_file", string(h.repository.Key.File), "")
	s.set("repository_key_command", h.repository.Key.Command, "")
}

func (e etcd) settings() settings {
	s := newSettings("")
	if len(e.endpoints) == 0 {
		s.set("embedded", stateDir+"/etcd", "standby coordinators need an external etcd instead")
		return s
	}
	s.put("endpoints", list(e.endpoints...), "")
	s.set("certificate", e.cert, "")
	s.set("key", e.key, "")
	s.set("ca", e.ca, "")
	s.set("username", e.user, "")
	s.set("password_file", e.passwordFile, "")
	return s
}

// unfinished returns the files that an interrupted run has yet to write, or nil if no run has written any.
// It refuses a directory with files of another installation.
func (h head) unfinished(configuration []file) ([]file, error) {
	var taken []string
	for _, name := range append([]string{identity.CAKeyFile, identity.RevocationsFile}, headFiles...) {
		switch _, err := os.Lstat(filepath.Join(h.dir, name)); {
		case err == nil:
			taken = append(taken, name)
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
	}
	if len(taken) == 0 {
		return nil, nil
	}
	const hint = `to add a node, use "fermata init bundle"; to start anew, stop the daemons and move these files away`
	plan := filepath.Join(h.dir, planDir)
	planned, err := readFiles(plan, headFilesIn(plan)...)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errTaken(h.dir, taken, hint)
	}
	if err != nil {
		return nil, err
	}
	missing, different, err := compare(h.dir, planned)
	if err != nil {
		return nil, err
	}
	if len(different) > 0 {
		return nil, errTaken(h.dir, different, hint)
	}
	differs := func(f file) bool { return !slices.Equal(f.data, contentOf(planned, f.name)) }
	if slices.ContainsFunc(configuration, differs) || len(lacking(contentOf(planned, coordinatorCert), h.hosts)) > 0 {
		return nil, errTaken(h.dir, taken,
			"an interrupted run with other arguments has left them; repeat that run, or remove them")
	}
	return append([]file{}, missing...), nil
}

// plan creates the authority and the certificates, and stores all files in planDir.
func (h head) plan(ctx context.Context, configuration []file) ([]file, error) {
	if err := h.discardPlan(); err != nil {
		return nil, err
	}
	draft := filepath.Join(h.dir, draftDir)
	if err := identity.CreateCA(draft, 0); err != nil {
		return nil, err
	}
	own, _ := h.network.hostname() // the other names suffice
	hosts := h.network.webHosts(ctx, h.address, append([]string{h.name, own}, h.hosts...)...)
	_, err := issue(draft, draft, h.name, hosts, identity.RoleCoordinator, identity.RoleAgent, identity.RoleOperator)
	if err != nil {
		return nil, err
	}
	key, err := os.ReadFile(filepath.Join(draft, identity.CAKeyFile))
	if err != nil {
		return nil, err
	}
	if err := (&directory{path: draft}).write(append([]file{{authorityKey, key}}, configuration...), false); err != nil {
		return nil, err
	}
	plan := filepath.Join(h.dir, planDir)
	if err := errors.Join(os.Rename(draft, plan), atomicfile.SyncDir(h.dir)); err != nil {
		return nil, err
	}
	return readFiles(plan, headFiles...)
}

func (h head) discardPlan() error {
	return errors.Join(os.RemoveAll(filepath.Join(h.dir, draftDir)), os.RemoveAll(filepath.Join(h.dir, planDir)))
}

// lacksKey reports whether the key of the repository is still to be created.
func (h head) lacksKey() bool {
	_, err := os.Lstat(string(h.repository.Key.File))
	return h.encrypt && errors.Is(err, fs.ErrNotExist)
}

// checkRepository checks that the repository can be created, or that it exists and can be used.
func (h head) checkRepository(ctx context.Context) (exists bool, err error) {
	cfg := repository.Config{Dir: string(h.repository.Dir)}
	if !h.lacksKey() {
		if cfg.Key, err = h.repository.Key.Load(ctx); err != nil {
			return false, err
		}
	}
	if err := repo.CheckCreatable(cfg.Dir); err != nil {
		return false, err
	}
	r, err := repository.Open(ctx, cfg)
	switch {
	case errors.Is(err, repository.ErrNotRepository) && !errors.Is(err, repository.ErrRecordLost):
		return false, nil
	case errors.Is(err, repository.ErrKeyMissing):
		return true, fault.WithHint(err, "name its key with --key-file or --key-command")
	case err != nil:
		return true, err
	case h.lacksKey():
		return true, app.Usagef("--encrypt: repository %s exists already, and cannot be encrypted later", cfg.Dir)
	}
	owner, err := r.Owner(ctx)
	if errors.Is(err, repository.ErrNotFound) {
		return true, nil
	}
	if err != nil {
		return true, err
	}
	return true, fault.WithHint(fault.New(fault.Mismatch, "repository %s belongs to installation %s", cfg.Dir, owner),
		"choose another directory, or stop its coordinators and run fermata repo release --repository "+
			text.Command(cfg.Dir))
}

func (h head) createRepository(ctx context.Context, d *directory) error {
	if h.lacksKey() {
		key, err := seal.NewKey(nil)
		if err != nil {
			return err
		}
		if err := d.write([]file{{repositoryKey, []byte(key.Text())}}, false); err != nil {
			return err
		}
	}
	key, err := h.repository.Key.Load(ctx)
	if err != nil {
		return err
	}
	return repo.Create(ctx, repository.Config{Dir: string(h.repository.Dir), Key: key})
}
