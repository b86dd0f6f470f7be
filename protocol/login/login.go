// Package login derives the ssh keys of a cluster from one secret.
//
// The coordinator draws the secret when a cluster boots. It is stored only in the cloud-init seeds of the guests,
// which are part of every checkpoint. So the keys follow the guests to other nodes and into branches, and whoever
// can read them could read the guests' memory, too.
package login

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"strings"

	"golang.org/x/crypto/ssh"

	"fermata/protocol/fault"
)

const (
	// SecretBytes is the length of a secret.
	SecretBytes = 32
	// SeedFile is the name of the file in a guest's seed that holds the result of Keys.Marshal.
	SeedFile = "fermata-login"

	magic = "fermata-login 1"
)

// NewSecret returns a random secret.
func NewSecret() []byte {
	secret := make([]byte, SecretBytes)
	_, _ = rand.Read(secret) // it never fails
	return secret
}

// Keys are the two key pairs of a cluster. The client key logs in, and the host key identifies the guests.
type Keys struct {
	User   string // who logs in, unless the caller names somebody else
	Secret []byte
}

// Format implements fmt.Formatter. It keeps the secret out of logs and errors, whatever the verb.
func (k Keys) Format(f fmt.State, _ rune) { _, _ = fmt.Fprintf(f, "keys of %s", k.User) }

// Marshal returns the contents of SeedFile.
func (k Keys) Marshal() []byte { return fmt.Appendf(nil, "%s\n%s\n%x\n", magic, k.User, k.Secret) }

// Parse reverses Marshal. Its errors never quote data.
func Parse(data []byte) (Keys, error) {
	if lines := strings.SplitN(string(data), "\n", 4); len(lines) == 4 && lines[0] == magic && lines[1] != "" {
		if secret, err := hex.DecodeString(lines[2]); err == nil && len(secret) == SecretBytes {
			return Keys{User: lines[1], Secret: secret}, nil
		}
	}
	return Keys{}, fault.New(fault.Corrupt, "%s is damaged, or comes from a newer version", SeedFile)
}

// Client returns the key that logs in.
func (k Keys) Client() ssh.Signer { return must(ssh.NewSignerFromKey(k.derive("client"))) }

// Host returns the key by which the guests prove who they are.
func (k Keys) Host() ssh.Signer { return must(ssh.NewSignerFromKey(k.derive("host"))) }

// ClientPublic returns the line for authorized_keys, without a newline.
func (k Keys) ClientPublic() string { return public(k.Client()) }

// HostPublic returns the public host key in the same form.
func (k Keys) HostPublic() string { return public(k.Host()) }

// ClientPrivate returns the client key as a file of OpenSSH.
func (k Keys) ClientPrivate() []byte { return private(k.derive("client")) }

// HostPrivate returns the host key as a file of OpenSSH.
func (k Keys) HostPrivate() []byte { return private(k.derive("host")) }

// derive must never change, because stored guests know its results.
func (k Keys) derive(purpose string) ed25519.PrivateKey {
	mac := hmac.New(sha256.New, k.Secret)
	_, _ = mac.Write([]byte("fermata " + purpose + " key")) // a hash never fails
	return ed25519.NewKeyFromSeed(mac.Sum(nil))
}

func public(s ssh.Signer) string {
	return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(s.PublicKey())))
}

func private(key ed25519.PrivateKey) []byte {
	return pem.EncodeToMemory(must(ssh.MarshalPrivateKey(key, "")))
}

// must is for calls that fail only for kinds of keys other than Ed25519.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
