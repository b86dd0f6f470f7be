package setup

import (
	"archive/tar"
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/typed"
)

func newJoinCommand(env *app.Env) *cobra.Command {
	j := joiner{network: thisNetwork(), group: operatorGroup}
	var format render.Format
	c := &cobra.Command{
		Use:   "join BUNDLE",
		Short: "Set up this machine as a further node, from its bundle",
		Long: `Set up this machine as a further node: unpack the bundle that "fermata init
bundle" has written for it into /etc/fermata. Run the command as root. If BUNDLE
is -, it reads standard input. It replaces no file, and you can repeat it.

With --renew, it replaces only the certificates and their keys, and keeps the
configuration. The daemons use the new certificates without a restart. If a
standby's new certificate lacks a host of the old one, the command warns.`,
		Example: `  fermata init join node2.tar
  ssh root@node2 fermata init join - < node2.tar
  fermata init join --renew node2.tar`,
		Args: verb.Names("BUNDLE"),
		RunE: func(_ *cobra.Command, args []string) error {
			files, err := readBundle(args[0], env.Stdin)
			if err != nil {
				return classify(err)
			}
			r, err := j.join(files)
			if err != nil {
				return classify(err)
			}
			return render.Write(env.Stdout, format, r)
		},
	}
	addDirFlag(c, &j.dir)
	c.Flags().BoolVar(&j.renew, "renew", false, "replace the certificates of this node")
	verb.Format(c, &format)
	return c
}

// The names that a bundle may contain, in the order of writing.
var (
	certificateFiles = []string{
		identity.CACertFile, "agent.key", "agent.crt", "coordinator.key", coordinatorCert, operatorKey, "operator.crt",
	}
	bundleFiles = append(slices.Clip(certificateFiles),
		repositoryKey, "etcd-ca.crt", "etcd-client.key", "etcd-client.crt", "etcd.password",
		coordinatorYAML, agentYAML, operatorYAML)
)

// maxBundleBytes limits the size of a bundle, which normally has about 10 KiB.
const maxBundleBytes = 4 << 20

// readBundle reads the bundle in a file or, if name is -, in stdin.
func readBundle(name string, stdin io.Reader) (_ []file, err error) {
	in := stdin
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		defer func() { _ = f.Close() }() // only read
		in = f
	}
	data, err := io.ReadAll(io.LimitReader(in, maxBundleBytes+1))
	if err != nil {
		return nil, err
	}
	files, err := unpack(data)
	if err == nil {
		err = checkBundle(files)
	}
	return files, fault.Wrap(fault.Invalid, err, "%s is not a bundle of fermata init bundle", name)
}

func unpack(data []byte) (files []file, err error) {
	if len(data) > maxBundleBytes {
		return nil, fmt.Errorf("it is larger than %s", render.Bytes(int64(maxBundleBytes)))
	}
	for r := tar.NewReader(bytes.NewReader(data)); ; {
		header, err := r.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, err
		}
		name := path.Clean(header.Name)
		switch {
		case name == "." && header.Typeflag == tar.TypeDir: // as "tar -c ." writes it
			continue
		case header.Typeflag != tar.TypeReg || header.Size > maxBundleBytes || !slices.Contains(bundleFiles, name):
			return nil, fmt.Errorf("it contains %q", header.Name)
		case contentOf(files, name) != nil:
			return nil, fmt.Errorf("it contains %s twice", name)
		}
		content, err := io.ReadAll(r)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		files = append(files, file{name, content})
	}
	slices.SortFunc(files, func(a, b file) int {
		return slices.Index(bundleFiles, a.name) - slices.Index(bundleFiles, b.name)
	})
	return files, nil
}

// checkBundle checks that a bundle is complete, and that its certificate is whole.
func checkBundle(files []file) error {
	for _, name := range []string{identity.CACertFile, "agent.key", "agent.crt", agentYAML, operatorYAML} {
		if len(contentOf(files, name)) == 0 {
			return fmt.Errorf("it lacks %s", name)
		}
	}
	_, err := certificateOf(files, contentOf(files, identity.CACertFile))
	return err
}

// certificateOf returns the agent's certificate if the authority ca has signed it. It accepts one that has expired,
// because the clock of a new machine may be wrong.
func certificateOf(files []file, ca []byte) (*x509.Certificate, error) {
	pair, err := tls.X509KeyPair(contentOf(files, "agent.crt"), contentOf(files, "agent.key"))
	if err != nil {
		return nil, fmt.Errorf("agent.crt: %w", err)
	}
	for block, rest := pem.Decode(ca); block != nil; block, rest = pem.Decode(rest) {
		authority, err := x509.ParseCertificate(block.Bytes)
		if err == nil && pair.Leaf.CheckSignatureFrom(authority) == nil {
			return pair.Leaf, nil
		}
	}
	return nil, errors.New("its certificate is from another authority")
}

// joiner holds the flags of "init join".
type joiner struct {
	dir   string
	renew bool

	network network
	group   string
}

// join writes the files of a bundle to the configuration directory.
func (j joiner) join(files []file) (_ result, err error) {
	if j.dir, err = typed.Abs(j.dir); err != nil {
		return result{}, err
	}
	agent, err := parseSettings(file{agentYAML, contentOf(files, agentYAML)})
	if err != nil {
		return result{}, err
	}
	agent.move(remote.ConfigDir, j.dir)
	r := result{Name: agent.get("name").Value, Repository: agent.get("repository").Value, Dir: j.dir, Next: []string{}}
	r.Address, _, _ = net.SplitHostPort(agent.get("advertise").Value) // the agent reports a malformed one
	r.Files = namesOf(files)
	bundled := files
	if j.renew {
		r.Warnings = j.lostHosts(files)
		files, err = j.renewed(files)
		r.Files = namesOf(files)
	} else {
		r.Next = startCommands(j.dir, "agent")
		if contentOf(files, coordinatorYAML) != nil {
			r.Next = startCommands(j.dir, "coordinator", "agent")
		}
		files, err = j.missing(files)
	}
	if err != nil {
		return r, err
	}
	d, err := lockDirectory(j.dir, j.group)
	if err != nil {
		return r, err
	}
	if err := errors.Join(d.write(files, j.renew), d.Close()); err != nil {
		return r, err
	}
	if !j.renew {
		r.Warnings = j.warnings(r, bundled)
	}
	return r, nil
}

// warnings says what this machine still lacks after the files of a bundle have been written.
func (j joiner) warnings(r result, files []file) []string {
	warnings := []string{}
	if ip, err := netip.ParseAddr(r.Address); err == nil && !j.network.isLocal(ip) {
		warnings = append(warnings, fmt.Sprintf(
			"the bundle is for %s at %s, but this machine does not have that address", r.Name, r.Address))
	}
	if _, err := os.Stat(r.Repository); err != nil {
		warnings = append(warnings, fmt.Sprintf("this machine lacks the repository %s; mount it", r.Repository))
	}
	for _, name := range []string{agentYAML, coordinatorYAML} {
		s, err := parseSettings(file{name, contentOf(files, name)})
		if err != nil {
			continue // only a standby has both, and a daemon reports a malformed one
		}
		s.move(remote.ConfigDir, j.dir)
		ca := settings{s.get("traces")}.get("ca").Value
		if _, err := os.Stat(ca); ca != "" && err != nil {
			warnings = append(warnings, fmt.Sprintf("this machine lacks %s of traces.ca in %s; copy it here", ca, name))
		}
	}
	return warnings
}

// lostHosts warns if the coordinator's certificate in a bundle lacks hosts of the one that it replaces.
func (j joiner) lostHosts(files []file) []string {
	old, _ := os.ReadFile(filepath.Join(j.dir, coordinatorCert)) // most nodes have none
	next := contentOf(files, coordinatorCert)
	lost := strings.Join(lacking(next, hostsIn(old)), ",")
	if next == nil || lost == "" {
		return []string{}
	}
	return []string{fmt.Sprintf(
		"web.listen no longer serves %s; if it should, renew from a bundle made with --standby --host %[1]s", lost)}
}

// missing returns the files that the directory does not have yet, with their paths adapted to it.
func (j joiner) missing(files []file) ([]file, error) {
	files = slices.Clone(files)
	for i, f := range files {
		if filepath.Ext(f.name) != ".yaml" || j.dir == remote.ConfigDir {
			continue
		}
		s, err := parseSettings(f)
		if err != nil {
			return nil, err
		}
		s.move(remote.ConfigDir, j.dir)
		if files[i], err = s.file(f.name); err != nil {
			return nil, err
		}
	}
	missing, different, err := compare(j.dir, files)
	if err == nil && len(different) > 0 {
		err = errTaken(j.dir, different,
			"to replace only the certificates, use --renew; to start anew, stop the daemons and move these files away")
	}
	return missing, err
}

// renewed returns the certificates and keys of the bundle, if they are for the node that the directory is for.
func (j joiner) renewed(files []file) ([]file, error) {
	old, err := identity.ReadCertificate(filepath.Join(j.dir, "agent.crt"))
	if err != nil {
		return nil, fmt.Errorf("--renew: %w", err)
	}
	ca, err := os.ReadFile(filepath.Join(j.dir, identity.CACertFile))
	if err != nil {
		return nil, fmt.Errorf("--renew: %w", err)
	}
	cert, err := certificateOf(files, ca)
	if err != nil {
		return nil, fault.Wrap(fault.Mismatch, err, "--renew: the bundle is not for this installation")
	}
	if holder := cert.Subject.CommonName; holder != old.Peer.String() {
		return nil, fault.New(fault.Mismatch, "--renew: the bundle is for %s, but this is %s", holder, old.Peer)
	}
	isOther := func(f file) bool { return !slices.Contains(certificateFiles, f.name) }
	return slices.DeleteFunc(slices.Clone(files), isOther), nil
}
