package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"fermata/protocol/fault"
	"fermata/protocol/login"
)

// sshd serves one login with the cluster's client key. It answers requests with the user's name.
func (r *relay) sshd(hostKey ssh.Signer) {
	config := &ssh.ServerConfig{PublicKeyCallback: func(_ ssh.ConnMetadata, key ssh.PublicKey) (*ssh.Permissions, error) {
		if !bytes.Equal(key.Marshal(), keys.Client().PublicKey().Marshal()) {
			return nil, errors.New("wrong key")
		}
		return nil, nil
	}}
	config.AddHostKey(hostKey)
	conn, err := r.guest.Accept()
	if err != nil {
		return
	}
	defer conn.Close()
	if server, _, requests, err := ssh.NewServerConn(conn, config); err == nil {
		for request := range requests {
			_ = request.Reply(true, []byte(server.User())) // the client notices an error
		}
	}
}

func TestSSH_LogsInWithTheKeysOfTheCluster(t *testing.T) {
	r, c := newRelay(t)
	for user, want := range map[string]string{"": "debian", "root": "root"} {
		go r.sshd(keys.Host())
		ctx, cancel := context.WithCancel(t.Context())
		session, err := c.SSH(ctx, "demo", "g1", user)
		cancel()
		must(t, err)
		if _, got, err := session.SendRequest("whoami", true, nil); err != nil || string(got) != want {
			t.Errorf("logged in as %q, %v, want %s", got, err, want)
		}
		must(t, session.Close())
	}

	go r.sshd(login.Keys{Secret: login.NewSecret()}.Host())
	_, err := c.SSH(t.Context(), "demo", "g1", "")
	if fault.ClassOf(err) != fault.Unavailable || !strings.Contains(err.Error(), "host key") {
		t.Errorf("login to a guest with another host key: %v, want an error (unavailable) that says so", err)
	}
}

func TestSSH_EndsWithItsContext(t *testing.T) {
	r, c := newRelay(t)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer cancel()
		if silent, err := r.guest.Accept(); err == nil {
			defer silent.Close()
			_, _ = silent.Read(make([]byte, 1)) // the handshake has begun
			cancel()
			_, _ = io.Copy(io.Discard, silent)
		}
	}()
	if _, err := c.SSH(ctx, "demo", "g1", ""); !errors.Is(err, context.Canceled) {
		t.Errorf("login to a silent guest: %v, want it cancelled", err)
	}
}
