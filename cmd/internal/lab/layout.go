package lab

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/site"
	"fermata/cmd/internal/lab/labnet"
)

// Ports in the lab's namespaces. They are the same on all nodes, which have different
// addresses.
const (
	portCoordinator = 7410
	portAgent       = 7420
	portFabric      = 7421
	portEtcd        = labnet.EtcdPort // of the first member; the others have the next ports
	portEtcdPeer    = 7440            // likewise
)

// layout returns the paths of a lab's files.
type layout struct {
	dir    string // the lab's directory
	local  string // for what needs a local disk and a short path; see LocalDir
	memory string // for the guest memory of all nodes, on a tmpfs
}

// layoutOf returns the layout of a lab with privileges. A rootless one chooses local and memory when it starts.
func layoutOf(dir string) layout {
	sum := sha256.Sum256([]byte(dir))
	return layout{dir: dir, local: dir, memory: filepath.Join("/dev/shm", "fermata-lab-"+hex.EncodeToString(sum[:6]))}
}

func (l layout) certs() string      { return filepath.Join(l.dir, "certs") }
func (l layout) containers() string { return filepath.Join(l.dir, site.LabCache) }
func (l layout) etcd() string       { return filepath.Join(l.local, "etcd") }
func (l layout) repository() string { return filepath.Join(l.dir, "repository") }

// RepositoryDir returns the default directory of the repository of the lab in dir.
func RepositoryDir(dir string) string { return layoutOf(dir).repository() }

// CoordinatorConfig returns the configuration file of the first coordinator of the lab in dir.
func CoordinatorConfig(dir string) string {
	return filepath.Join(layoutOf(dir).coordinator(0), "coordinator.yaml")
}

// RepositoryKeyFile returns the file with the repository key of the lab in dir, or an empty
// string if there is none.
func RepositoryKeyFile(dir string) string {
	path := layoutOf(dir).repositoryKey()
	if _, err := os.Stat(path); err != nil {
		return ""
	}
	return path
}

func (l layout) repositoryKey() string { return filepath.Join(l.dir, "repository.key") }

// node returns the directory of a node.
func (l layout) node(name string) string { return filepath.Join(l.dir, "nodes", name) }

func (l layout) state(node string) string { return filepath.Join(l.local, "nodes", node, "state") }

// coordinator returns the directory of coordinator i, counted from 0, and socket the path at which it listens.
func (l layout) coordinator(i int) string {
	if i == 0 {
		return filepath.Join(l.dir, "coordinator")
	}
	return filepath.Join(l.dir, fmt.Sprint("coordinator", i+1))
}

func (l layout) socket(i int) string {
	return filepath.Join(l.local, filepath.Base(l.coordinator(i))+".sock")
}

func (l layout) etcdMember(i int) string {
	return filepath.Join(l.dir, "etcd-members", fmt.Sprint("e", i+1))
}

// nodeName returns the name of node i, which is n1 for i = 0.
func nodeName(i int) string { return fmt.Sprintf("n%d", i+1) }

// maxSocketPath is the maximum length of a socket's path: sun_path has 108 bytes, with the
// terminating zero (unix(7)).
const maxSocketPath = 107

// check returns an error if the paths of the sockets in the lab's directory are too long.
func (l layout) check() error {
	for _, path := range []string{l.socket(maxCoordinators - 1), filepath.Join(l.etcd(), "etcd.sock")} {
		if len(path) > maxSocketPath {
			return fmt.Errorf("lab directory %s is too deep: socket path of %d bytes, at most %d", l.dir, len(path), maxSocketPath)
		}
	}
	return nil
}

// lock makes sure that only one lab at a time uses the directory. Closing the file unlocks it.
func (l layout) lock() (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(l.dir, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock lab: %w", err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
		return nil, errors.Join(fmt.Errorf("lab %s is in use by another process: %w", l.dir, err), f.Close())
	} else if err != nil { // etcd needs locks, too
		return nil, errors.Join(fmt.Errorf("lock lab %s: %w; use a directory on a local disk", l.dir, err), f.Close())
	}
	return f, nil
}
