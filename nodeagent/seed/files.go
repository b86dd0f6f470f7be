package seed

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"fermata/internal/userdata"
	"fermata/protocol/api"
	"fermata/protocol/login"
)

// filesOf returns the files of a seed by their names. cloud-init reads them as YAML, which includes JSON.
func filesOf(cluster string, guest *api.GuestSpec, keys login.Keys) (map[string][]byte, error) {
	meta, metaErr := json.Marshal(map[string]string{
		"instance-id": instanceID(cluster, guest.GetName(), keys), "local-hostname": guest.GetName(),
	})
	network, networkErr := json.Marshal(networkOf(guest))
	user, userErr := userData(guest.GetCloudInit(), keys)
	return map[string][]byte{
		"meta-data": meta, "network-config": network, "user-data": user, login.SeedFile: keys.Marshal(),
	}, errors.Join(metaErr, networkErr, userErr)
}

// instanceID changes with the keys. cloud-init installs them only for a new ID, and a disk that was saved as an image
// remembers the last one.
func instanceID(cluster, guest string, keys login.Keys) string {
	digest := sha256.Sum256([]byte(keys.HostPublic()))
	return fmt.Sprintf("%s.%s.%x", cluster, guest, digest[:8])
}

// network is version 1 of cloud-init's network configuration, which all of its renderers support.
type network struct {
	Version int    `json:"version"`
	Cards   []card `json:"config"`
}

type card struct {
	Type    string   `json:"type"`
	Name    string   `json:"name"`
	MAC     string   `json:"mac_address"`
	Subnets []subnet `json:"subnets"`
}

type subnet struct {
	Type string `json:"type"`
}

// networkOf asks for DHCP only where somebody answers. The boot would otherwise wait for minutes.
func networkOf(guest *api.GuestSpec) network {
	n := network{Version: 1, Cards: []card{}}
	for i, nic := range guest.GetNics() {
		how := subnet{Type: "manual"}
		if slices.Contains(guest.GetCloudInit().GetDhcpCards(), nic.GetName()) {
			how.Type = "dhcp4"
		}
		name := fmt.Sprintf("eth%d", i)
		n.Cards = append(n.Cards, card{Type: "physical", Name: name, MAC: nic.GetMac(), Subnets: []subnet{how}})
	}
	return n
}

// config is the cloud-config that lets the cluster's keys log in.
type config struct {
	MergeHow    string            `json:"merge_how"`
	DisableRoot bool              `json:"disable_root"`
	Users       []user            `json:"users"`
	HostKeys    map[string]string `json:"ssh_keys"`
	Files       []file            `json:"write_files"`
}

type user struct {
	Name  string   `json:"name"`
	Shell string   `json:"shell,omitempty"`
	Sudo  string   `json:"sudo,omitempty"`
	Keys  []string `json:"ssh_authorized_keys"`
}

type file struct {
	Path        string `json:"path"`
	Content     string `json:"content"`
	Owner       string `json:"owner,omitempty"`
	Permissions string `json:"permissions"`
	Append      bool   `json:"append,omitempty"`
	Defer       bool   `json:"defer,omitempty"` // until the owner exists
}

func configOf(c *api.CloudInit, keys login.Keys) config {
	own, private := []string{keys.ClientPublic()}, string(keys.ClientPrivate())
	all := slices.Concat(own, c.GetSshKeys())
	cfg := config{
		// Where the operator's user data has a value, too, it wins. Lists are joined, so ours are never lost.
		MergeHow: "list(append)+dict(no_replace,recurse_list)+str()",
		Users:    []user{{Name: "root", Keys: all}},
		HostKeys: map[string]string{"ed25519_private": string(keys.HostPrivate()), "ed25519_public": keys.HostPublic()},
		Files: []file{
			{Path: "/etc/ssh/ssh_known_hosts", Content: "* " + keys.HostPublic() + "\n", Permissions: "0644", Append: true},
			{Path: "/root/.ssh/id_ed25519", Content: private, Permissions: "0600"},
		},
	}
	if name := keys.User; name != "root" {
		cfg.Users = []user{
			{Name: "root", Keys: own}, {Name: name, Shell: "/bin/bash", Sudo: "ALL=(ALL) NOPASSWD:ALL", Keys: all},
		}
		cfg.Files = append(cfg.Files, file{
			Path: "/home/" + name + "/.ssh/id_ed25519", Content: private, Owner: name, Permissions: "0600", Defer: true,
		})
	}
	return cfg
}

// userData returns a MIME archive with the parts of the operator's user data, and then our configuration.
func userData(c *api.CloudInit, keys login.Keys) ([]byte, error) {
	ours, err := json.Marshal(configOf(c, keys))
	if err != nil {
		return nil, err
	}
	parts, err := userdata.Parts(c.GetUserData())
	if err != nil {
		return nil, fmt.Errorf("user data: %w", err)
	}
	return archiveOf(append(parts, userdata.Part{Body: "#cloud-config\n" + string(ours)}))
}
