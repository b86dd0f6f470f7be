// Package machine holds the commands that only concern the machine on which they run: doctor,
// certs and version. Only those for revocations contact a coordinator.
package machine

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// certificate is the output of "certs init" and "certs issue".
type certificate struct {
	Role     string       `json:"role"` // authority, metrics, viewer, operator, coordinator or agent
	Name     string       `json:"name"`
	CertFile string       `json:"cert_file"`
	KeyFile  string       `json:"key_file"`
	CAFile   string       `json:"ca_file"`
	Expires  view.Instant `json:"expires"`
}

// WriteTable writes the files of the certificate, and when it expires.
func (d certificate) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("role", d.Role)
	f.Add("name", d.Name)
	f.Add("certificate", d.CertFile)
	f.Add("key", d.KeyFile)
	f.Add("authority", d.CAFile)
	f.Add("expires", render.Time(d.Expires.Time))
	return f.Write(w)
}

// Commands returns the commands of this package.
func Commands(op *verb.Operator) []*cobra.Command {
	env := op.Env
	return []*cobra.Command{
		newDoctorCommand(env),
		newCertsCommand(op),
		newVersionCommand(env),
	}
}

func newCertsCommand(op *verb.Operator) *cobra.Command {
	env := op.Env
	return verb.Group("certs", "Create, issue, renew and revoke certificates",
		newCertsInitCommand(env),
		newCertsIssueCommand(env),
		newCertsRenewCommand(env),
		newCertsRevokeCommand(op),
		newCertsRevokedCommand(op),
	)
}

// issuedRoles are the roles whose certificates the authority issues.
var issuedRoles = []string{
	string(identity.RoleMetrics), string(identity.Viewer), string(identity.RoleOperator),
	string(identity.RoleCoordinator), string(identity.RoleAgent),
}

// certsDir returns the default of --dir, the directory of the authority.
func certsDir(env *app.Env) string {
	if dir := env.Getenv(remote.EnvCerts); dir != "" {
		return dir
	}
	return remote.ConfigDir
}

func newCertsInitCommand(env *app.Env) *cobra.Command {
	var dir string
	var validity time.Duration
	var format render.Format
	c := &cobra.Command{
		Use:   "init",
		Short: "Create the certificate authority of an installation",
		Long: `Create the certificate authority of an installation. Copy ca.crt to every
machine. ca.key can issue certificates of every role, so keep it away from
machines that do not need it. An existing authority is never replaced.`,
		Example: `  fermata certs init --dir certs
  fermata certs init --dir certs --validity 8760h`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if validity < 0 {
				return app.Usagef("--validity %s: must not be negative", validity)
			}
			if err := identity.CreateCA(dir, validity); err != nil {
				return classifyFile(err)
			}
			return render.Write(env.Stdout, format, certificate{
				Role:     "authority",
				CertFile: filepath.Join(dir, identity.CACertFile),
				KeyFile:  filepath.Join(dir, identity.CAKeyFile),
				CAFile:   filepath.Join(dir, identity.CACertFile),
			})
		},
	}
	c.Flags().StringVar(&dir, "dir", certsDir(env), "authority's `directory`")
	c.Flags().DurationVar(&validity, "validity", 0, "validity, such as 8760h (default ten years)")
	verb.Format(c, &format)
	return c
}

func newCertsIssueCommand(env *app.Env) *cobra.Command {
	var dir, role, out string
	var req identity.Request
	var format render.Format
	c := &cobra.Command{
		Use:   "issue --role ROLE --name NAME",
		Short: "Issue a certificate for a person, a coordinator or an agent",
		Long: `Issue a certificate for a viewer, an operator, a coordinator or an agent. A
person's certificate can have any name. A coordinator's has the name of its
machine, and an agent's must have the name of its node.

A viewer may read metrics, states, events, consoles and screens. A viewer
cannot change anything, log in to guests, record frames or read specifications.

The role metrics is for Prometheus and for probes. It reaches /metrics, /healthz
and /readyz of the daemons, and nothing else.

The command writes ROLE.crt or, for an agent, NAME.crt to the authority's
directory, together with the key file (.key). Use --out to write to other files.`,
		Example: `  fermata certs issue --role operator --name alice
  fermata certs issue --role metrics --name prometheus
  fermata certs issue --role coordinator --name head1
  fermata certs issue --role agent --name node1 --out /root/node1`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			req.Role = identity.Role(role)
			if err := req.Validate(); err != nil {
				return app.Usage(fmt.Errorf("issue certificate: %w", err))
			}
			prefix := out
			if prefix == "" {
				prefix = filepath.Join(dir, defaultPrefix(req))
			}
			files, err := identity.Issue(dir, req, prefix)
			if err != nil {
				return classifyFile(err)
			}
			issued, err := identity.Load(files.Cert, files.Key, files.CA)
			if err != nil {
				return err
			}
			return render.Write(env.Stdout, format, certificate{
				Role: string(req.Role), Name: req.Name,
				CertFile: files.Cert, KeyFile: files.Key, CAFile: files.CA,
				Expires: view.Instant{Time: issued.NotAfter()},
			})
		},
	}
	c.Flags().StringVar(&dir, "dir", certsDir(env), "authority's `directory`")
	c.Flags().StringVar(&role, "role", "", "`role` of the holder, as described above")
	c.Flags().StringVar(&req.Name, "name", "", "`name` of the person, the machine or the node")
	c.Flags().StringSliceVar(&req.Hosts, "host", nil, "additional host `names` and addresses of a server")
	c.Flags().StringVar(&out, "out", "", "write PREFIX.crt and `PREFIX`.key")
	c.Flags().DurationVar(&req.Validity, "validity", 0, "validity, such as 720h (default one year)")
	c.Flags().BoolVar(&req.Replace, "replace", false, "overwrite existing files")
	verb.Require(c, "role", "name")
	verb.Complete(c, "role", issuedRoles)
	verb.Format(c, &format)
	return c
}

// defaultPrefix returns the name of the certificate's files without their extension: the
// role or, for an agent, its node. "agent-" precedes a node whose name is that of another
// certificate in the directory.
func defaultPrefix(req identity.Request) string {
	if req.Role != identity.RoleAgent {
		return string(req.Role)
	}
	switch req.Name {
	case "ca", string(identity.RoleOperator), string(identity.RoleCoordinator):
		return "agent-" + req.Name
	default:
		return req.Name
	}
}

// classifyFile gives err a class if its cause is a missing or existing file, or a lack of
// permission.
func classifyFile(err error) error {
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fault.Wrap(fault.NotFound, err, "")
	case errors.Is(err, fs.ErrExist):
		return fault.Wrap(fault.Exists, err, "")
	case errors.Is(err, fs.ErrPermission):
		return fault.Wrap(fault.Denied, err, "")
	default:
		return err
	}
}
