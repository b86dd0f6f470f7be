package userdata

import (
	"errors"

	"go.yaml.in/yaml/v3"
)

// CheckHostKey returns an error if a cloud-config sets the host key by which logins recognise the guests. It is not
// part of Check, because stored specifications may do that, and must stay valid.
func CheckHostKey(text string) error {
	return each(text, func(p Part) error {
		var config struct {
			Keys map[string]yaml.Node `yaml:"ssh_keys"`
		}
		if p.isConfig() {
			_ = yaml.Unmarshal([]byte(p.Body), &config) // a value of another form sets no key
		}
		if _, own := config.Keys["ed25519_private"]; own {
			return errors.New("ssh_keys.ed25519_private would replace the cluster's host key, and so prevent all logins; " +
				"remove it, or give an rsa or ecdsa key")
		}
		return nil
	})
}
