package machine

import (
	"cmp"
	"context"
	"errors"
	"io"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/protocol/api"
	"fermata/protocol/identity"
)

// revoked is the output of "certs revoke" and "certs revoked".
type revoked struct {
	Revoked []revocation `json:"revoked"`
}

type revocation struct {
	Role   string       `json:"role"`
	Name   string       `json:"name"`
	Serial string       `json:"serial"` // empty: all that were issued until Time
	Time   view.Instant `json:"time"`
}

func revokedOf(list identity.Revocations) revoked {
	d := revoked{Revoked: []revocation{}}
	for _, r := range list.Entries() {
		d.Revoked = append(d.Revoked, revocation{string(r.Holder.Role), r.Holder.Name, r.Serial, view.Instant{Time: r.At}})
	}
	return d
}

// WriteTable writes one line for each entry.
func (d revoked) WriteTable(w io.Writer) error {
	rows := render.NewRows("ROLE", "NAME", "TIME", "REVOKED")
	for _, r := range d.Revoked {
		rows.Add(r.Role, r.Name, render.Time(r.Time.Time), cmp.Or(r.Serial, "all issued until then"))
	}
	return rows.Write(w)
}

func newCertsRevokedCommand(op *verb.Operator) *cobra.Command {
	return op.Reads(&cobra.Command{
		Use:   "revoked",
		Short: "List the revoked certificates",
		Long: `List the certificates that the coordinator refuses: single ones with their
serial number, and all that a holder has got until some time.`,
		Example: "  fermata certs revoked",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return withRevocations(c.Context(), op, func(_ *remote.Conn, list identity.Revocations) error {
				return op.Print(revokedOf(list))
			})
		},
	})
}

// withRevocations calls use with a connection to the coordinator, and with its list.
func withRevocations(ctx context.Context, op *verb.Operator, use func(*remote.Conn, identity.Revocations) error,
) (err error) {
	target, err := op.Remote.Resolve(op.Env.Getenv)
	if err != nil {
		return err
	}
	conn, err := remote.Dial(ctx, target)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	reply, err := conn.GetRevocations(ctx, &api.GetRevocationsRequest{})
	if err != nil {
		return err
	}
	id, err := identity.Load(target.Files.Cert, target.Files.Key, target.Files.CA)
	if err != nil {
		return err
	}
	list, err := id.Authority().ParseRevocations(reply.GetCrl())
	if err != nil {
		return err
	}
	return use(conn, list)
}
