package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"

	"golang.org/x/crypto/ssh"

	"fermata/internal/sshlogin"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// SSH logs in to a guest with the keys of its cluster, as user or, if that is empty, as the user of its cloud_init.
// It makes one attempt, which only ctx limits. The login lasts as a connection of DialGuest does.
//
// On error (unavailable) the guest may still be booting.
func (c *Client) SSH(ctx context.Context, cluster, guest, user string) (*ssh.Client, error) {
	conn, err := c.attach(ctx, &api.AttachTarget{Cluster: cluster, Guest: guest, Port: sshlogin.Port, Keys: true})
	if err != nil {
		return nil, err
	}
	detach := context.AfterFunc(ctx, conn.end)
	login, err := sshlogin.Over(conn, conn.call.Keys, user)
	switch {
	case !detach():
		err = ctx.Err()
	case err == nil:
		return login, nil
	case errors.Is(conn.failure(), syscall.ECONNRESET): // as an sshd does that has too many logins under way
		err = fault.Wrap(fault.Unavailable, conn.failure(), "")
	default:
		// Until cloud-init has run, the guest's keys are wrong, too.
		err = cmp.Or(conn.call.Err(), fault.New(fault.Unavailable, "%w", err))
	}
	conn.end()
	_ = conn.Close() // ssh may have closed it
	return nil, fmt.Errorf("log in to %s/%s: %w", cluster, guest, err)
}
