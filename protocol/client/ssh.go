package client

import (
	"cmp"
	"context"
	"fmt"

	"golang.org/x/crypto/ssh"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const sshPort = 22

// SSH logs in to a guest with the keys of its cluster, as user or, if that is empty, as the user of its cloud_init.
// It makes one attempt, which only ctx limits. The login lasts as a connection of DialGuest does.
//
// On error (unavailable) the guest may still be booting.
func (c *Client) SSH(ctx context.Context, cluster, guest, user string) (*ssh.Client, error) {
	conn, err := c.attach(ctx, &api.AttachTarget{Cluster: cluster, Guest: guest, Port: sshPort, Keys: true})
	if err != nil {
		return nil, err
	}
	keys := conn.call.Keys
	detach := context.AfterFunc(ctx, conn.end)
	login, channels, requests, err := ssh.NewClientConn(conn, conn.peer.String(), &ssh.ClientConfig{
		User: cmp.Or(user, keys.User), Auth: []ssh.AuthMethod{ssh.PublicKeys(keys.Client())},
		HostKeyAlgorithms: []string{ssh.KeyAlgoED25519}, HostKeyCallback: ssh.FixedHostKey(keys.Host().PublicKey()),
		// The CPU models of guests often lack the instructions for AES.
		Config: ssh.Config{Ciphers: append([]string{ssh.CipherChaCha20Poly1305}, ssh.SupportedAlgorithms().Ciphers...)},
	})
	switch {
	case !detach():
		err = ctx.Err()
	case err == nil:
		return ssh.NewClient(login, channels, requests), nil
	default:
		// Until cloud-init has run, the guest's keys are wrong, too.
		err = cmp.Or(conn.call.Err(), fault.New(fault.Unavailable, "%s", text.Shown(err.Error())))
	}
	conn.end()
	_ = conn.Close() // ssh may have closed it
	return nil, fmt.Errorf("log in to %s/%s: %w", cluster, guest, err)
}
