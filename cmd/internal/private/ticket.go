package private

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/rootless"
	"fermata/internal/atomicfile"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const ticketFile = "ticket.json"

// ticket is what the nodes of an attempt need to know. It lies beside the attempt's authority.
type ticket struct {
	Name        string             `json:"name"` // of its temporary directories, which no other user can guess
	Job         string             `json:"job"`
	Coordinator netip.AddrPort     `json:"coordinator"`
	Interface   string             `json:"interface"`
	NeedsKVM    bool               `json:"needs_kvm"`
	Shares      []allocation.Share `json:"shares"`
	Cache       string             `json:"cache"`
	Leader      string             `json:"leader"` // the node of the leading process
	Places      rootless.Places    `json:"places"` // on that node

	dir string
}

func (t ticket) repository() string { return filepath.Join(filepath.Dir(t.dir), repositoryDir) }

func (t ticket) write() error {
	data, err := json.Marshal(t)
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(t.dir, ticketFile), data, atomicfile.Options{Sync: true})
}

// ticketPatience is how long a node waits for its file system to show what another one has written.
const ticketPatience = 5 * time.Second

// readTicket accepts only what lies in a directory of the user's own. Another user could have made that path on a node
// that does not share it.
func readTicket(ctx context.Context, dir string) (t ticket, err error) {
	var data []byte
	asked, key := time.Now(), filepath.Dir(dir)
	home := rootless.Home(filepath.Dir(filepath.Dir(key)))
	err = wait.Backoff(ctx, 10*time.Millisecond, time.Second, func() (bool, error) {
		data, err = os.ReadFile(filepath.Join(dir, ticketFile))
		if err == nil || time.Since(asked) > ticketPatience {
			return true, err
		}
		for _, above := range []string{filepath.Dir(string(home)), string(home), filepath.Dir(key), key} {
			_, _ = os.ReadDir(above) // NFS then forgets what it has cached of that directory
		}
		return false, nil
	})
	if errors.Is(err, fs.ErrNotExist) {
		return t, fault.WithHint(fault.New(fault.Invalid, "this node does not see the job's directory %s",
			text.Shown(key)), "name one on a file system that all nodes share, with --private-dir or "+rootless.EnvHome)
	}
	if err == nil {
		err = home.Make()
	}
	if err == nil {
		_, err = home.Sub(jobsDir)
	}
	if t.dir = dir; err == nil {
		err = json.Unmarshal(data, &t)
	}
	return t, err
}

var notInNodeName = regexp.MustCompile(`[^A-Za-z0-9._-]+`)

// nodeName returns the name of this node, in a form that a certificate can have.
func nodeName(getenv func(string) string) string {
	const longest = 63
	name := getenv("SLURMD_NODENAME")
	if name == "" {
		name, _ = os.Hostname() // there is a default
	}
	name = notInNodeName.ReplaceAllString(name, "-")
	if name = strings.Trim(name[:min(len(name), longest)], "._-"); name == "" {
		return "localhost"
	}
	return name
}
