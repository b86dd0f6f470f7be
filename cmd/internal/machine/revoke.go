package machine

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

// revoker holds the flags of "certs revoke".
type revoker struct {
	*verb.Operator
	dir, role, name  string
	earlier, offline bool
	confirm          func(ctx context.Context, what string) error
}

func newCertsRevokeCommand(op *verb.Operator) *cobra.Command {
	r := revoker{Operator: op}
	c := &cobra.Command{
		Use:   "revoke {FILE.crt… | --role ROLE --name NAME}",
		Short: "Revoke certificates",
		Long: `Revoke the certificates in some files, or all that were issued so far for one
role and name. Those of the same name in other roles stay valid, and the command
says so. A revocation cannot be undone, but you can issue new certificates. Run
the command on the machine with the authority's key, which signs the list.

The authority notes each certificate in ca.issued. If the role and name are
neither there nor in its directory, the command warns before it asks, and still
revokes them. Without ca.issued, it warns that it cannot check the other roles.

Coordinators refuse the certificates within seconds, and agents after their next
heartbeat. Calls in progress end. The node of a revoked agent is lost, and the
jobs that it has certified are refused. Another node ends its links to it only
once its own agent has got the list, and not with fabric_plaintext. A revoked
agent gets no list, so two nodes that are revoked together keep their links to
each other. With a new certificate, a node returns without a restart. A revoked
coordinator exits; change its credentials for an external etcd yourself.

To replace a key without an outage, renew its certificate, install the new one,
and give that to this command with --earlier. Guests lose no frame. On a node
with batch jobs, wait an hour before the last step, until they have new
certificates, too.

The list is also written to ca.crl in the authority's directory. Each daemon and
command obeys such a file beside its ca.crt. Copy it to the machines of
operators if you have revoked a coordinator. --offline writes only that file,
and does not check whether you lock yourself out.`,
		Example: `  fermata certs revoke --role operator --name alice
  fermata certs revoke viewer.crt
  fermata certs revoke --earlier /etc/fermata/coordinator.crt`,
		RunE: func(c *cobra.Command, files []string) error {
			if err := r.checkUsage(files); err != nil {
				return err
			}
			list, err := r.run(c.Context(), files)
			if path, ok := errors.AsType[*fs.PathError](err); ok && path.Path == identity.CAKeyPath(r.dir) {
				err = fault.WithHint(err, "revoke as root on the machine with the authority")
			}
			if err != nil {
				return classifyFile(err)
			}
			return op.Print(revokedOf(list))
		},
	}
	c.Flags().StringVar(&r.dir, "dir", certsDir(op.Env), "authority's `directory`")
	c.Flags().StringVar(&r.role, "role", "", "`role` of the holder")
	c.Flags().StringVar(&r.name, "name", "", "`name` of the holder")
	c.Flags().BoolVar(&r.earlier, "earlier", false, "revoke only the predecessors of FILE.crt")
	c.Flags().BoolVar(&r.offline, "offline", false, "only write ca.crl, without a coordinator")
	verb.Complete(c, "role", issuedRoles)
	r.confirm = op.Asks(c)
	return op.Reads(c)
}

func (r revoker) holder() identity.Peer {
	return identity.Peer{Role: identity.Role(r.role), Name: r.name}
}

func (r revoker) checkUsage(files []string) error {
	switch named := r.role != "" || r.name != ""; {
	case named == (len(files) > 0):
		return app.Usagef("give either certificate files, or --role and --name")
	case named && r.earlier:
		return app.Usagef("--earlier needs the file of the certificate to keep")
	case named:
		return app.Usage(r.holder().Validate())
	}
	return nil
}

// entries returns what the command line asks for.
func (r revoker) entries(ca identity.Certificate, files []string, now time.Time) ([]identity.Revocation, error) {
	if len(files) == 0 {
		return []identity.Revocation{{Holder: r.holder(), At: now}}, nil
	}
	var all []identity.Revocation
	for _, file := range files {
		switch c, err := identity.ReadCertificate(file); {
		case err != nil:
			return nil, err
		case c.Authority:
			return nil, fault.New(fault.Invalid, "%s belongs to an authority, which can only be replaced", file)
		case !c.IssuedBy(ca) && c.Peer.Role != identity.RoleJob: // agents issue those
			return nil, fault.New(fault.Invalid, "%s was not issued by the authority in %s", file, r.dir)
		case r.earlier:
			all = append(all, c.Predecessors())
		default:
			all = append(all, c.Revocation(now))
		}
	}
	return all, nil
}

func (r revoker) run(ctx context.Context, files []string) (list identity.Revocations, err error) {
	ca, err := identity.ReadCertificate(filepath.Join(r.dir, identity.CACertFile))
	if err != nil {
		return list, err
	}
	now := time.Now()
	added, err := r.entries(ca, files, now)
	if err != nil {
		return list, err
	}
	// Two commands at once would each write a list that lacks the other's entries.
	lock, err := os.Open(identity.CAKeyPath(r.dir))
	if err != nil {
		return list, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if errors.Is(unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK) {
		return list, fault.New(fault.Busy, "another command is revoking certificates of %s", r.dir)
	}
	var issued []identity.Certificate
	if len(files) == 0 {
		issued = r.checkHolder()
	}
	var holders []string
	for _, e := range added {
		holders = append(holders, e.Holder.String())
	}
	if err := r.confirm(ctx, "revoke certificates of "+strings.Join(holders, ", ")+" for good"); err != nil {
		return list, err
	}
	if list, err = r.extend(ctx, ca, added); err == nil && len(files) == 0 {
		r.noteOtherRoles(issued, list, now)
		// Certificates are dated in seconds, and one that is issued right after this command must be valid.
		_ = wait.For(ctx, time.Until(now.Truncate(time.Second).Add(time.Second))) // the work is done
	}
	return list, err
}

// extend writes the file last, because the coordinator may refuse the list. If the command dies before, the next one
// finds the entries at the coordinator.
func (r revoker) extend(ctx context.Context, ca identity.Certificate, added []identity.Revocation,
) (identity.Revocations, error) {
	path := filepath.Join(r.dir, identity.RevocationsFile)
	list, err := ca.ReadRevocations(path)
	if err != nil {
		return list, fault.WithHint(err, "move it away; the coordinators have a copy")
	}
	entries := append(list.Entries(), added...)
	if r.offline {
		list, err = identity.SignRevocations(r.dir, entries)
	} else {
		err = withRevocations(ctx, r.Operator, func(conn *remote.Conn, theirs identity.Revocations) (err error) {
			if list, err = identity.SignRevocations(r.dir, slices.Concat(theirs.Entries(), entries)); err == nil {
				_, err = conn.PutRevocations(ctx, &api.RevocationList{Crl: list.Bytes()})
			}
			return err
		})
	}
	if err != nil {
		return list, err
	}
	return list, list.Write(path)
}
