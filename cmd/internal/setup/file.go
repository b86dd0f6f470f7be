package setup

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/internal/atomicfile"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// Names in the configuration directory.
const (
	agentYAML       = "agent.yaml"
	coordinatorYAML = "coordinator.yaml"
	operatorYAML    = "operator.yaml"
	operatorKey     = "operator.key"
	repositoryKey   = "repository.key"
	authorityKey    = identity.CAKeyDir + "/" + identity.CAKeyFile
)

// operatorGroup is the group whose members may read the operator's key.
const operatorGroup = "fermata"

// file is a file of the configuration directory.
type file struct {
	name string // relative to the directory
	data []byte
}

func (f file) mode() fs.FileMode {
	if ext := filepath.Ext(f.name); ext == ".yaml" || ext == ".crt" {
		return 0o644
	}
	return 0o600
}

func namesOf(files []file) (names []string) {
	for _, f := range files {
		names = append(names, f.name)
	}
	return names
}

// contentOf returns the content of the file with this name, or nil.
func contentOf(files []file, name string) []byte {
	for _, f := range files {
		if f.name == name {
			return f.data
		}
	}
	return nil
}

// directory is a configuration directory that this process has locked.
type directory struct {
	path  string
	group string // that may read the operator's key, if it exists
	lock  *os.File
}

// lockDirectory creates the directory if necessary, and keeps other runs of "init" out until Close.
func lockDirectory(path, group string) (*directory, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		// Whatever the umask is, users must be able to read operator.yaml and ca.crt.
		if err := os.MkdirAll(path, 0o755); err != nil {
			return nil, err
		}
		if err := os.Chmod(path, 0o755); err != nil {
			return nil, err
		}
	}
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
		return nil, errors.Join(fault.New(fault.Busy, "another fermata init is writing to %s", path), f.Close())
	}
	return &directory{path: path, group: group, lock: f}, nil
}

// Close releases the lock.
func (d *directory) Close() error { return d.lock.Close() }

// compare returns the files that are missing in dir, and the names of those that exist with another content.
func compare(dir string, files []file) (missing []file, different []string, err error) {
	for _, f := range files {
		path := filepath.Join(dir, f.name)
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
			missing = append(missing, f)
			continue
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return nil, nil, err
		}
		if !bytes.Equal(data, f.data) {
			different = append(different, f.name)
		}
	}
	return missing, different, nil
}

func errTaken(dir string, names []string, hint string) error {
	return fault.WithHint(fault.New(fault.Exists, "%s has %s already", dir, strings.Join(names, ", ")), hint)
}

// write writes files in their order. Each one appears only when it is complete and durable.
func (d *directory) write(files []file, replace bool) error {
	for _, f := range files {
		path, mode, gid := filepath.Join(d.path, f.name), f.mode(), -1
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return err
		}
		if id, exists := d.groupID(); f.name == operatorKey && exists {
			mode, gid = 0o640, id
		}
		if err := writeFile(path, f.data, mode, gid, replace); err != nil {
			return err
		}
	}
	return nil
}

// groupID returns the ID of the operators' group if it exists and this process may give files to it.
func (d *directory) groupID() (gid int, exists bool) {
	g, err := user.LookupGroup(d.group)
	if err != nil || os.Geteuid() != 0 {
		return 0, false
	}
	gid, err = strconv.Atoi(g.Gid)
	return gid, err == nil
}

// writeFile writes a file that appears only when it is complete and durable. A gid of -1 leaves the group alone.
func writeFile(path string, data []byte, mode fs.FileMode, gid int, replace bool) error {
	temp := filepath.Join(filepath.Dir(path), "."+filepath.Base(path)+".part")
	options := atomicfile.Options{Temp: temp, Durable: true, NoReplace: !replace}
	return atomicfile.Fill(path, options, func(f *os.File) error {
		_, err := f.Write(data)
		if gid >= 0 {
			err = errors.Join(err, f.Chown(-1, gid))
		}
		return errors.Join(err, f.Chmod(mode))
	})
}

// issue returns a new key and certificate for each role, signed by the authority in caDir. It uses the private
// directory scratch. Only a coordinator's certificate gets the hosts.
func issue(caDir, scratch, name string, hosts []string, roles ...identity.Role) (files []file, err error) {
	for _, role := range roles {
		request := identity.Request{Role: role, Name: name, Replace: true}
		if role == identity.RoleCoordinator {
			request.Hosts = hosts
		}
		if _, err := identity.Issue(caDir, request, filepath.Join(scratch, string(role))); err != nil {
			return nil, err
		}
		pair, err := readFiles(scratch, string(role)+".key", string(role)+".crt")
		if err != nil {
			return nil, err
		}
		files = append(files, pair...)
	}
	return files, nil
}

func readFiles(dir string, names ...string) (files []file, err error) {
	for _, name := range names {
		data, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return nil, err
		}
		files = append(files, file{name, data})
	}
	return files, nil
}

// classify gives an error of the file system its class.
func classify(err error) error {
	switch {
	case fault.ClassOf(err) != fault.Internal:
		return err
	case errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0:
		return fault.WithHint(fault.Wrap(fault.Denied, err, ""), "run the command as root")
	case errors.Is(err, fs.ErrPermission):
		return fault.Wrap(fault.Denied, err, "")
	case errors.Is(err, fs.ErrNotExist):
		return fault.Wrap(fault.NotFound, err, "")
	case errors.Is(err, fs.ErrExist):
		return fault.Wrap(fault.Exists, err, "")
	case errors.Is(err, unix.ENOTDIR), errors.Is(err, unix.EISDIR):
		return fault.Wrap(fault.Invalid, err, "")
	}
	return err
}
