package spec

import (
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
	"golang.org/x/crypto/ssh"

	"fermata/internal/userdata"
	"fermata/protocol/api"
)

// CloudInit is what a guest's seed for cloud-init says, besides its host name and the keys of the cluster. The fields
// are in the order of the canonical form.
type CloudInit struct {
	User     string   `yaml:"user"`
	SSHKeys  []string `yaml:"ssh_keys,omitempty"` // lines of authorized_keys
	UserData string   `yaml:"user_data,omitempty"`
}

const (
	defaultUser = "root"
	maxSSHKeys  = 64
	// MaxUserData is the most that common clouds accept, so user data is written to fit.
	MaxUserData = 64 << 10
)

// userForm matches the names that useradd accepts on all distributions.
var userForm = regexp.MustCompile(`^[a-z_][a-z0-9_-]{0,31}$`)

// decodeCloudInit reads a mapping, or a boolean that stands for the defaults or for no seed.
func decodeCloudInit(at place) *CloudInit {
	c := &CloudInit{User: defaultUser}
	if at.Node.Kind == yaml.ScalarNode {
		if at.boolean() {
			return c
		}
		return nil
	}
	f, _ := at.fields("user", "ssh_keys", "user_data")
	if p, given := f["user"]; given {
		var ok bool
		if c.User, ok = p.text(); ok && !userForm.MatchString(c.User) {
			p.problem("%s is not the name of a user (at most 32 lower-case letters, digits, _ and -)", clip(c.User))
		}
	}
	if p, given := f["ssh_keys"]; given {
		for _, item := range p.items(maxSSHKeys) {
			c.SSHKeys = append(c.SSHKeys, item.sshKey())
		}
	}
	if p, given := f["user_data"]; given {
		c.UserData = p.userData()
	}
	return c
}

// sshKey reads a line of authorized_keys. Its problems do not quote the text, which may be a private key.
func (p place) sshKey() string {
	line, ok := p.text()
	line = strings.TrimSpace(line)
	switch _, _, _, _, err := ssh.ParseAuthorizedKey([]byte(line)); {
	case !ok:
	case strings.Contains(line, "PRIVATE KEY"):
		p.problem("is a private key; give the public one, from the file that ends in .pub")
	case strings.ContainsAny(line, "\r\n"):
		p.problem("has several lines; give each key its own entry")
	case err != nil:
		p.problem("is not a public key; give the whole line of a file such as id_ed25519.pub")
	}
	return line
}

// userData reads user data, and refuses what cloud-init would only mention in the guest's log.
func (p place) userData() string {
	if !p.resolved() {
		return ""
	}
	text := strings.TrimLeft(p.Node.Value, "\t") // the library cannot read a block scalar that it begins with a tab
	switch {
	case p.Node.Kind != yaml.ScalarNode || p.Node.ShortTag() != "!!str":
		p.problem("want a text; write user_data: | and indent its lines below")
	case len(text) > MaxUserData:
		p.problem("has %d bytes, at most %d are allowed", len(text), MaxUserData)
	default:
		err := userdata.Check(text)
		if err == nil && p.in.origin != nil { // a person has written it
			err = userdata.CheckHostKey(text)
		}
		if err != nil {
			p.problem("%v", err)
		}
	}
	return text
}

// bytes returns a lower bound for the size of c in the canonical form.
func (c *CloudInit) bytes() (n int) {
	if c == nil {
		return 0
	}
	for _, key := range c.SSHKeys {
		n += len(key)
	}
	return n + len(c.UserData)
}

// needs returns what c asks of an agent beyond a seed. Older ones pass user data on as one plain text.
func (c *CloudInit) needs() Needs {
	if c == nil || userdata.Plain(c.UserData) {
		return nil
	}
	return Needs{{"user_data in MIME form or with leading blanks", api.FeatureUserDataParts}}
}

// servesDHCP reports whether guests can expect an address on the network.
func (n Network) servesDHCP() bool { return n.Gateway != nil || n.Uplink != "" || n.Bridge != "" }

func sendCloudInit(s *Spec, g *Guest, a *api.GuestSpec) {
	c := g.CloudInit
	if c == nil {
		return
	}
	a.CloudInit = &api.CloudInit{User: c.User, SshKeys: c.SSHKeys, UserData: c.UserData}
	for _, nic := range g.NICs {
		if s.network(nic.Network).servesDHCP() {
			a.CloudInit.DhcpCards = append(a.CloudInit.DhcpCards, nic.Name)
		}
	}
}
