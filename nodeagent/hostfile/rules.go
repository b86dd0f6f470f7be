// Package hostfile opens the files of this node that a specification names: kernels, sockets, and
// disk images with their backing files. It decides which files may be named, creates the overlays
// on top of disk images, and recognises base images by their content.
package hostfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/imageio/vfs"
	"fermata/protocol/fault"
	"fermata/vmm/descriptor"
)

// Rules decide which files of this node a specification may name. The agent runs as root, so
// without them anybody who may start a cluster could read any file of the node.
type Rules struct {
	Allowed  []string // directories whose files may be named
	Reserved []string // the agent's own directories, which are refused even below Allowed
}

// open opens a regular file or a block device for reading.
func (r Rules) open(path string) (*os.File, error) {
	place, err := r.find(path)
	if err != nil {
		return nil, err
	}
	defer place.Close()
	if err := wantType(place, path, "a regular file or a block device", unix.S_IFREG, unix.S_IFBLK); err != nil {
		return nil, err
	}
	// Open it through the descriptor, so that it is the file that was checked. Opening such a
	// file has no side effects. os.Open would add a file on FUSE to Go's poller, and Close would then
	// wait for a read that hangs.
	fd, err := vfs.OpenFD(fmt.Sprintf("/proc/self/fd/%d", place.Fd()), unix.O_RDONLY)
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "open %s", path)
	}
	return os.NewFile(uintptr(fd), path), nil
}

// checkSocket refuses a path that is not a socket below an allowed directory.
func (r Rules) checkSocket(path string) error {
	place, err := r.find(path)
	if errors.Is(err, fs.ErrNotExist) {
		return fault.New(fault.Invalid, "no QEMU listens on %s; start it with -qmp unix:%s,server=on,wait=off", path, path)
	}
	if err != nil {
		return err
	}
	defer place.Close()
	return wantType(place, path, "a socket", unix.S_IFSOCK)
}

// find returns a descriptor that only refers to the file (O_PATH), if the rules allow it. Opening
// such a descriptor has no side effects on devices and does not block on pipes. find follows
// symbolic links and checks their target; RESOLVE_BENEATH would refuse every absolute link.
func (r Rules) find(path string) (*os.File, error) {
	fd, err := vfs.OpenFD(path, unix.O_PATH)
	if err != nil {
		// Do not reveal whether a file outside the allowed directories exists.
		if !within(filepath.Clean(path), r.Allowed) {
			return nil, r.denied(path, "")
		}
		return nil, fault.Wrap(fault.Invalid, &os.PathError{Op: "open", Path: path, Err: err}, "")
	}
	place := os.NewFile(uintptr(fd), path)
	real, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", fd))
	if err == nil {
		err = r.check(path, real)
	}
	if err != nil {
		return nil, errors.Join(err, place.Close())
	}
	return place, nil
}

// check decides whether a file is allowed by its real path, without symbolic links.
func (r Rules) check(path, real string) error {
	if !within(real, r.Allowed) {
		return r.denied(path, real)
	}
	if within(real, r.Reserved) {
		return fault.New(fault.Denied, "%s lies in a directory of the node agent itself", path)
	}
	return nil
}

func (r Rules) denied(path, real string) error {
	if real != "" && real != filepath.Clean(path) {
		path += " (a link to " + real + ")"
	}
	return fault.New(fault.Denied, "%s is outside the directories that this node allows (%s); move the file, or add its directory to allowed_paths in the agent's configuration",
		path, strings.Join(r.Allowed, ", "))
}

// within reports whether path lies below one of dirs. If a directory is a symbolic link, that
// includes its target. Names are compared first, because the file system of another directory may
// hang.
func within(path string, dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return under(path, dir) }) ||
		slices.ContainsFunc(dirs, func(dir string) bool {
			real, err := filepath.EvalSymlinks(dir)
			return err == nil && under(path, real)
		})
}

// under reports whether path is dir or lies below it, judging by their names.
func under(path, dir string) bool {
	dir = filepath.Clean(dir)
	return dir == "/" || path == dir || strings.HasPrefix(path, dir+"/")
}

func wantType(f *os.File, path, what string, want ...uint32) error {
	var st unix.Stat_t
	// A caller that has stopped waiting may close f meanwhile.
	if err := descriptor.With(f, func(fd int) error { return unix.Fstat(fd, &st) }); err != nil {
		return fmt.Errorf("stat %s: %w", path, err)
	}
	if st.Mode&unix.S_IFMT == unix.S_IFDIR {
		return fault.New(fault.Invalid, "%s is a directory, not %s", path, what)
	}
	if !slices.Contains(want, st.Mode&unix.S_IFMT) {
		return fault.New(fault.Invalid, "%s is not %s", path, what)
	}
	return nil
}
