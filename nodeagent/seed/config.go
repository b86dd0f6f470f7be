package seed

import (
	"slices"
	"strings"

	"fermata/protocol/api"
	"fermata/protocol/login"
)

// These comments end the lines of keys, so that handler.py finds them in a saved image. They never change.
const (
	clusterMark = " fermata:cluster"
	givenMark   = " fermata:ssh_keys"
)

// config is the cloud-config that lets the cluster's keys log in. It is merged into the operator's.
type config struct {
	MergeHow    string            `json:"merge_how"`
	DisableRoot bool              `json:"disable_root"`
	Keys        []string          `json:"ssh_authorized_keys"` // of root and the image's default user
	Users       []any             `json:"users,omitempty"`     // names, and values of user
	HostKeys    map[string]string `json:"ssh_keys"`
	Files       []file            `json:"write_files"`
}

type user struct {
	Name string   `json:"name"`
	Sudo string   `json:"sudo"` // only a rule, which does no harm without the program
	Keys []string `json:"ssh_authorized_keys"`
}

type file struct {
	Path        string `json:"path"`
	Content     string `json:"content"`
	Owner       string `json:"owner,omitempty"`
	Permissions string `json:"permissions"`
	Append      bool   `json:"append,omitempty"`
	Defer       bool   `json:"defer,omitempty"` // until the owner exists
}

// authorized returns the lines of authorized_keys for the user who logs in. The cluster's key is the first.
func authorized(c *api.CloudInit, keys login.Keys) []string {
	lines := []string{keys.ClientPublic() + clusterMark}
	for _, key := range c.GetSshKeys() {
		lines = append(lines, key+givenMark)
	}
	return lines
}

// configOf never lists root in users: cloud-init would lock or unlock its password.
func configOf(c *api.CloudInit, keys login.Keys) config {
	all, private := authorized(c, keys), string(keys.ClientPrivate())
	cfg := config{
		// Where the operator's user data has a value, too, it wins. Lists are joined.
		MergeHow: "list(append)+dict(no_replace,recurse_list)",
		Keys:     all,
		HostKeys: map[string]string{"ed25519_private": string(keys.HostPrivate()), "ed25519_public": keys.HostPublic()},
	}
	var ofUser []file
	if name := keys.User; name != "root" {
		cfg.Keys = all[:1]
		cfg.Users = []any{"default", user{Name: name, Sudo: "ALL=(ALL) NOPASSWD:ALL", Keys: all}}
		ofUser = []file{
			{Path: "/home/" + name + "/.ssh/id_ed25519", Content: private, Owner: name, Permissions: "0600", Defer: true},
		}
	}
	cfg.Files = slices.Concat([]file{
		appended("/etc/ssh/ssh_known_hosts", "0644", "* "+keys.HostPublic()+clusterMark),
		appended("/root/.ssh/authorized_keys", "0600", cfg.Keys...), // which holds even with disable_root
		{Path: "/root/.ssh/id_ed25519", Content: private, Permissions: "0600"},
	}, ofUser)
	return cfg
}

// appended adds lines to a file, whose last line may lack its end.
func appended(path, permissions string, lines ...string) file {
	return file{Path: path, Content: "\n" + strings.Join(lines, "\n") + "\n", Permissions: permissions, Append: true}
}
