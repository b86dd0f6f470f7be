package machine

import (
	"errors"
	"io"
	"io/fs"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// renewals is the output of "certs renew".
type renewals struct {
	Certificates []renewal `json:"certificates"`
}

// renewal describes one certificate that the command has checked.
type renewal struct {
	Role     string       `json:"role"` // authority, operator, coordinator or agent
	Name     string       `json:"name"`
	CertFile string       `json:"cert_file"`
	Expires  view.Instant `json:"expires"`
	Renewed  bool         `json:"renewed"`
	Revoked  bool         `json:"revoked"` // the certificate that the command found; never a renewed one
}

// WriteTable writes one line for each certificate.
func (d renewals) WriteTable(w io.Writer) error {
	rows := render.NewRows("ROLE", "NAME", "CERTIFICATE", "EXPIRES", "RENEWED")
	for _, c := range d.Certificates {
		renewed := "no"
		switch {
		case c.Renewed && c.Revoked:
			renewed = "yes (was revoked)"
		case c.Renewed:
			renewed = "yes"
		case c.Revoked:
			renewed = "no (revoked)"
		}
		rows.Add(c.Role, c.Name, c.CertFile, render.Time(c.Expires.Time), renewed)
	}
	return rows.Write(w)
}

func newCertsRenewCommand(env *app.Env) *cobra.Command {
	var r renewer
	var format render.Format
	c := &cobra.Command{
		Use:   "renew [FILE.crt…]",
		Short: "Renew certificates, or the authority itself",
		Long: `Renew certificates: create a new key and a new certificate for the same holder,
in the same files. Without FILE.crt, the command renews every certificate in the
authority's directory that expires within 30 days, and lists the others.
A certificate that ca.crl in that directory revokes is renewed only if you name
its file, because that lets its holder in again.

Copy the new files to their machines. Daemons use them for new connections and
need no restart. New certificates are valid for as long as the old ones were.
For a node that was set up with "fermata init join", write a new bundle instead.

With --authority, renew the authority's own certificate instead, for ten years.
Its key stays the same, so every certificate that it has issued stays valid.
Copy ca.crt to all machines, then renew the certificates. After that, restart
any coordinator that has an embedded etcd.`,
		Example: `  fermata certs renew --dir ca
  fermata certs renew --dir ca node1.crt node2.crt
  fermata certs renew --dir ca --authority`,
		RunE: func(c *cobra.Command, args []string) error {
			switch {
			case r.validity < 0:
				return app.Usagef("--validity %s: must not be negative", r.validity)
			case r.authority && (len(args) > 0 || r.all):
				return app.Usagef("--authority renews only the authority: do not name certificates or use --all")
			case r.all && len(args) > 0:
				return app.Usagef("give certificates or --all, not both")
			}
			d, err := r.run(env, args)
			if path, ok := errors.AsType[*fs.PathError](err); ok && path.Path == identity.CAKeyPath(r.dir) {
				err = fault.WithHint(err, `renew as root on the machine with the authority; see also "fermata init bundle"`)
			}
			if err != nil {
				return classifyFile(err)
			}
			return render.Write(env.Stdout, format, d)
		},
	}
	c.Flags().StringVar(&r.dir, "dir", certsDir(env), "authority's `directory`")
	c.Flags().BoolVar(&r.authority, "authority", false, "renew the authority's own certificate")
	c.Flags().BoolVar(&r.all, "all", false, "also renew certificates that are not due yet")
	c.Flags().DurationVar(&r.validity, "validity", 0, "validity, such as 720h (default: see above)")
	verb.Format(c, &format)
	return c
}

// renewer holds the flags of "certs renew".
type renewer struct {
	dir       string
	authority bool
	all       bool
	validity  time.Duration
}

func (r renewer) run(env *app.Env, files []string) (renewals, error) {
	var certs []identity.Certificate
	var err error
	for _, f := range files {
		c, err := identity.ReadCertificate(f)
		if err != nil {
			return renewals{}, err
		}
		certs = append(certs, c)
	}
	if len(files) == 0 {
		if certs, err = identity.CertificatesIn(r.dir); err != nil {
			return renewals{}, err
		}
	}
	// A damaged list matters only where it decides what to renew.
	list, err := identity.RevocationsIn(r.dir)
	if errors.Is(err, identity.ErrOtherAuthority) {
		env.Notice("warning: %v, and is ignored; move it away", err)
	} else if err != nil && len(files) == 0 && !r.authority && !errors.Is(err, fs.ErrNotExist) {
		return renewals{}, fault.WithHint(err, "name the certificates to renew")
	}
	d := renewals{Certificates: []renewal{}}
	for _, c := range certs {
		revoked := list.Revokes(c)
		due := r.wants(c, len(files) > 0, revoked)
		if due {
			if c, err = r.renew(c); err != nil {
				return d, err
			}
		}
		role, name := string(c.Peer.Role), c.Peer.Name
		if c.Authority {
			role = "authority"
		}
		d.Certificates = append(d.Certificates, renewal{role, name, c.Path, view.Instant{Time: c.NotAfter}, due, revoked})
	}
	return d, nil
}

// wants reports whether c is to be renewed. named says that the operator has named it.
func (r renewer) wants(c identity.Certificate, named, revoked bool) bool {
	if c.Authority || r.authority {
		return c.Authority && r.authority
	}
	return named || !revoked && (r.all || c.Due(time.Now()))
}

func (r renewer) renew(c identity.Certificate) (identity.Certificate, error) {
	if c.Authority {
		if err := identity.RenewAuthority(r.dir, r.validity); err != nil {
			return c, err
		}
	} else if _, err := identity.Renew(r.dir, c.Path, r.validity); err != nil {
		return c, err
	}
	return identity.ReadCertificate(c.Path)
}
