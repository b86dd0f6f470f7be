package setup

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

func newBundleCommand(env *app.Env) *cobra.Command {
	b := bundler{network: thisNetwork()}
	var format render.Format
	c := &cobra.Command{
		Use:   "bundle NAME…",
		Short: "Write the files for further nodes to NAME.tar",
		Long: `Write the files for a further node to NAME.tar: a new certificate, ca.crt,
agent.yaml, operator.yaml and, if the repository has one, its key file. Run the
command on the head node, as root. The bundle never contains the authority's
key, but whoever has it can act as that node. Remove it after use.

The node's agent.yaml is a copy of this machine's, so change shared settings
first. It has the node's name and address, also in metrics.listen, web.listen
and forward_address. It lacks what describes only this machine: the limits for
memory, tier.failure_group, and a forward_address that cannot be translated.

With --standby, the machine also becomes a standby coordinator. Its bundle has
coordinator.yaml, certificates for a coordinator and an operator, and the
credentials for etcd. This needs an external etcd. The coordinator's certificate
names NAME, its address and loopback for web.listen; --host adds to these.

To renew the certificates of a node, write a new bundle for it, and give that to
"fermata init join --renew". A bundle also lets a revoked node in again, so the
command warns of one. It does not if ca.issued shows that only earlier
certificates of the node are revoked.`,
		Example: `  fermata init bundle node2 --address 192.0.2.12
  fermata init bundle --out /root/bundles 'node[02-16]'
  fermata init bundle --standby head2`,
		Args: func(c *cobra.Command, args []string) error {
			return verb.Names("NAME")(c, args[:min(len(args), 1)])
		},
		RunE: func(c *cobra.Command, names []string) error {
			r, err := b.create(c.Context(), names)
			if err != nil {
				for _, warning := range r.readmitted { // the next run may find a valid certificate, and be quiet
					env.Notice("warning: %s", warning)
				}
				return app.Cause(c.Context(), classify(err))
			}
			return render.Write(env.Stdout, format, r)
		},
	}
	c.Flags().StringVar(&b.address, "address", "", "the node's `host` for others (default NAME)")
	c.Flags().StringVar(&b.out, "out", "", "file to write, or an existing directory (`path`)")
	c.Flags().BoolVar(&b.standby, "standby", false, "add the files of a standby coordinator")
	c.Flags().StringSliceVar(&b.hosts, "host", nil, "further `hosts` for a standby's web page")
	addDirFlag(c, &b.dir)
	verb.Format(c, &format)
	return c
}

// bundles is the output of "init bundle".
type bundles struct {
	Bundles  []bundle `json:"bundles"`
	Warnings []string `json:"warnings"`
	Next     []string `json:"next"` // commands

	readmitted []string // those of the warnings that are about revoked holders
}

// bundle describes the bundle of one node.
type bundle struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	File    string `json:"file"`
}

// WriteTable writes one line for each bundle, and what to do next.
func (d bundles) WriteTable(w io.Writer) error {
	rows := render.NewRows("NODE", "ADDRESS", "BUNDLE")
	for _, b := range d.Bundles {
		rows.Add(b.Name, b.Address, b.File)
	}
	if err := rows.Write(w); err != nil {
		return err
	}
	return writeAdvice(w, d.Warnings, d.Next)
}

// maxBundles limits the number of nodes of one command.
const maxBundles = 10000

// bundler holds the flags of "init bundle".
type bundler struct {
	dir, address, out string
	standby           bool
	hosts             []string

	network network
	head    config.Agent
}

// create writes the bundles of the nodes, after it has checked all of them.
func (b bundler) create(ctx context.Context, names []string) (bundles, error) {
	if _, err := os.Stat(identity.CAKeyPath(b.dir)); errors.Is(err, fs.ErrNotExist) {
		return bundles{}, fault.WithHint(fault.New(fault.NotFound, "%s has no key of an authority", b.dir),
			`run this command on the head node, after "fermata init"`)
	} else if err != nil {
		return bundles{}, err
	}
	if err := config.Read(filepath.Join(b.dir, agentYAML), &b.head); err != nil {
		return bundles{}, err
	}
	d, err := b.plan(ctx, names)
	if err != nil {
		return d, err
	}
	d.readmitted = b.revoked(d.Bundles)
	d.Warnings = append(d.Warnings, d.readmitted...)
	for _, node := range d.Bundles {
		if err := ctx.Err(); err != nil {
			return d, err
		}
		files, notes, err := b.files(ctx, node)
		if err != nil {
			return d, err
		}
		for _, note := range notes {
			if !slices.Contains(d.Warnings, note) {
				d.Warnings = append(d.Warnings, note)
			}
		}
		data, err := pack(files)
		if err != nil {
			return d, err
		}
		if err := writeFile(node.File, data, 0o600, -1, false); err != nil {
			return d, err
		}
		d.Next = append(d.Next,
			fmt.Sprintf("ssh root@%s fermata init join - < %s && rm %[2]s", node.Address, text.Command(node.File)))
	}
	return d, nil
}

// plan chooses the address and the file of each node.
func (b bundler) plan(ctx context.Context, names []string) (bundles, error) {
	d := bundles{Warnings: []string{}}
	names, err := typed.Hosts(strings.Join(names, ","), maxBundles)
	if err != nil {
		return d, app.Usage(err)
	}
	if err := checkHosts(b.hosts); err != nil {
		return d, err
	}
	info, err := os.Stat(b.out)
	intoDir := b.out == "" || err == nil && info.IsDir()
	switch {
	case len(b.hosts) > 0 && !b.standby:
		return d, app.Usagef("--host needs --standby, because only a coordinator has a web page")
	case len(names) > 1 && b.address != "":
		return d, app.Usagef("--address is for one node; run the command once for each node")
	case len(names) > 1 && !intoDir:
		return d, app.Usagef("--out %s: with several nodes, name an existing directory", b.out)
	}
	for i, name := range names {
		if slices.Contains(names[:i], name) {
			return d, app.Usagef("node %s is named twice", name)
		}
		node := bundle{Name: name, Address: b.address, File: b.out}
		if intoDir {
			node.File = filepath.Join(b.out, name+".tar")
		}
		if node.Address == "" {
			node.Address = name
		}
		if err := b.check(&node); err != nil {
			return d, err
		}
		d.Bundles = append(d.Bundles, node)
		d.Warnings = append(d.Warnings, b.warnings(ctx, node)...)
	}
	return d, nil
}

func (b bundler) check(node *bundle) (err error) {
	if err := (identity.Peer{Role: identity.RoleAgent, Name: node.Name}).Validate(); err != nil {
		return app.Usage(err)
	}
	if node.Address, err = parseHost("--address", node.Address); err != nil {
		return err
	}
	if node.Name == b.head.Name || net.JoinHostPort(node.Address, agentPort) == b.head.Advertise {
		return app.Usagef("node %s at %s: the head node has that name or address", node.Name, node.Address)
	}
	reaches := func(coordinator string) bool {
		host, _, err := net.SplitHostPort(coordinator)
		return err == nil && isLoopback(host) == isLoopback(node.Address)
	}
	if !slices.ContainsFunc(transfer{node: node.Address}.coordinators(b.head.Coordinators), reaches) {
		return fault.WithHint(
			app.Usagef("node %s at %s and the coordinators %v cannot reach each other, because one side is on loopback",
				node.Name, node.Address, b.head.Coordinators),
			"use other addresses, with --address or in the configuration files in "+b.dir)
	}
	if _, err := os.Lstat(node.File); err == nil {
		return fault.New(fault.Exists, "%s exists already; remove it, or use --out", node.File)
	}
	return nil
}

func (b bundler) warnings(ctx context.Context, node bundle) (warnings []string) {
	if _, err := netip.ParseAddr(node.Address); err != nil && len(b.network.lookup(ctx, node.Address)) == 0 {
		warnings = append(warnings, fmt.Sprintf(
			"this machine cannot resolve %s, so the coordinator cannot reach the node; add the name, or use --address",
			node.Address))
	}
	if at := net.JoinHostPort(node.Address, coordinatorPort); b.standby && !slices.Contains(b.head.Coordinators, at) {
		warnings = append(warnings, fmt.Sprintf(
			"add %s to the coordinators in agent.yaml and operator.yaml on the other machines", at))
	}
	return warnings
}

// roles returns the roles of the certificates in each bundle.
func (b bundler) roles() []identity.Role {
	if b.standby {
		return []identity.Role{identity.RoleAgent, identity.RoleCoordinator, identity.RoleOperator}
	}
	return []identity.Role{identity.RoleAgent}
}

// files returns the content of a node's bundle, and notes on the settings that it does not share with the head node.
// Its paths refer to the default configuration directory.
func (b bundler) files(ctx context.Context, node bundle) (_ []file, notes []string, err error) {
	files, err := readFiles(b.dir, identity.CACertFile)
	if err != nil {
		return nil, nil, err
	}
	c := cargo{files: files, way: transfer{node: node.Address}}
	c.way.head, _, _ = net.SplitHostPort(cmp.Or(b.head.Advertise, b.head.Listen)) // the agent reports a malformed one
	coordinators := c.way.coordinators(b.head.Coordinators)
	isKept := func(at string) bool { return slices.Contains(coordinators, at) }
	if dropped := slices.DeleteFunc(slices.Clone(b.head.Coordinators), isKept); len(dropped) > 0 {
		c.notes = append(c.notes, fmt.Sprintf(
			"the bundle's %s and %s lack the coordinators %s, which only the head node can reach",
			agentYAML, operatorYAML, strings.Join(dropped, ", ")))
	}
	agent := c.read(filepath.Join(b.dir, agentYAML), config.PerMachine[config.Agent]())
	agent.setNode(node.Name, node.Address)
	agent.setCertificate(remote.ConfigDir, identity.RoleAgent)
	c.carry(agent, "repository_key_file", b.head.Repository.Key.File, repositoryKey)
	var hosts []string
	if b.standby {
		hosts = b.network.webHosts(ctx, node.Address, append([]string{node.Name}, b.hosts...)...)
		if at := net.JoinHostPort(node.Address, coordinatorPort); !slices.Contains(coordinators, at) {
			coordinators = append(coordinators, at)
		}
		b.addCoordinator(&c, node)
	}
	if !slices.Equal(coordinators, b.head.Coordinators) {
		agent.put("coordinators", list(coordinators...), "")
	}
	c.add(agent.file(agentYAML))
	c.add(operatorFile(remote.ConfigDir, coordinators))
	if c.err != nil {
		return nil, nil, c.err
	}

	scratch, err := os.MkdirTemp(filepath.Dir(identity.CAKeyPath(b.dir)), ".bundle.")
	if err != nil {
		return nil, nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	pairs, err := issue(b.dir, scratch, node.Name, hosts, b.roles()...)
	return append(pairs, c.files...), c.notes, err
}

func (b bundler) addCoordinator(c *cargo, node bundle) {
	var head config.Coordinator
	path := filepath.Join(b.dir, coordinatorYAML)
	err := config.Read(path, &head)
	if err == nil && len(head.Etcd.Endpoints) == 0 {
		err = app.Usagef("--standby: coordinators cannot share an embedded etcd; set etcd.endpoints in %s first", path)
	}
	if c.err = errors.Join(c.err, err); c.err != nil {
		return
	}
	s := c.read(path, config.PerMachine[config.Coordinator]())
	etcd := settings{s.get("etcd")}
	s.setCoordinator(node.Address)
	s.setCertificate(remote.ConfigDir, identity.RoleCoordinator)
	c.carry(s, "repository_key_file", head.Repository.Key.File, repositoryKey)
	c.carry(etcd, "ca", head.Etcd.CA, "etcd-ca.crt")
	c.carry(etcd, "certificate", head.Etcd.Certificate, "etcd-client.crt")
	c.carry(etcd, "key", head.Etcd.Key, "etcd-client.key")
	c.carry(etcd, "password_file", head.Etcd.PasswordFile, "etcd.password")
	c.add(s.file(coordinatorYAML))
}

// cargo collects the files of a bundle, the notes on its settings, and the first error.
type cargo struct {
	way   transfer
	files []file
	notes []string
	err   error
}

func (c *cargo) add(f file, err error) {
	if c.err == nil {
		c.err = err
	}
	if contentOf(c.files, f.name) == nil {
		c.files = append(c.files, f)
	}
}

// read returns the settings in a configuration file of the head node, with those in perMachine adapted or removed.
func (c *cargo) read(path string, perMachine []string) settings {
	data, err := os.ReadFile(path)
	if err == nil {
		var s settings
		if s, err = parseSettings(file{path, data}); err == nil {
			c.notes = append(c.notes, c.way.adapt(s, filepath.Base(path), perMachine)...)
			return s
		}
	}
	c.err = errors.Join(c.err, err)
	return newSettings("")
}

// carry adds the file at path to the bundle under the given name, and makes a setting name it.
func (c *cargo) carry(s settings, key string, path config.Path, name string) {
	if path != "" {
		data, err := os.ReadFile(string(path))
		c.add(file{name, data}, err)
		s.set(key, filepath.Join(remote.ConfigDir, name), "")
	}
}

func pack(files []file) ([]byte, error) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, f := range files {
		header := tar.Header{Name: f.name, Size: int64(len(f.data)), Mode: int64(f.mode()), ModTime: time.Now()}
		if err := w.WriteHeader(&header); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.data); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return archive.Bytes(), err
}
