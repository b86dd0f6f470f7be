package access

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"
	"time"

	"github.com/pkg/sftp"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// tree is the files on one side of a copy. Its methods are those of package os.
type tree interface {
	Stat(name string) (fs.FileInfo, error)
	Lstat(name string) (fs.FileInfo, error)
	ReadDir(name string) ([]fs.FileInfo, error)
	ReadLink(name string) (string, error)
	Mkdir(name string) error
	Symlink(target, name string) error
	Chmod(name string, mode fs.FileMode) error
	Chtimes(name string, accessed, modified time.Time) error
	PosixRename(from, to string) error
	Remove(name string) error

	// failure returns the error for users when an operation on name has returned err.
	failure(ctx context.Context, name string, err error) error
	// shown returns name as messages show it.
	shown(name string) string
}

// local is the tree of this machine.
type local struct{}

func (local) Stat(name string) (fs.FileInfo, error)     { return os.Stat(name) }
func (local) Lstat(name string) (fs.FileInfo, error)    { return os.Lstat(name) }
func (local) ReadLink(name string) (string, error)      { return os.Readlink(name) }
func (local) Mkdir(name string) error                   { return os.Mkdir(name, 0o700) }
func (local) Symlink(target, name string) error         { return os.Symlink(target, name) }
func (local) Chmod(name string, m fs.FileMode) error    { return os.Chmod(name, m) }
func (local) Chtimes(name string, a, m time.Time) error { return os.Chtimes(name, a, m) }
func (local) PosixRename(from, to string) error         { return os.Rename(from, to) }
func (local) Remove(name string) error                  { return os.Remove(name) }
func (local) shown(name string) string                  { return text.Shown(name) }

func (local) ReadDir(name string) ([]fs.FileInfo, error) {
	dir, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	infos, err := dir.Readdir(0)
	return infos, errors.Join(err, dir.Close())
}

func (l local) failure(_ context.Context, name string, err error) error {
	errno, known := errors.AsType[syscall.Errno](err)
	if !known {
		return err
	}
	class := fault.Invalid
	switch errno {
	case syscall.ENOSPC, syscall.EDQUOT:
		class = fault.NoSpace
	case syscall.ENOENT:
		class = fault.NotFound
	case syscall.EACCES, syscall.EPERM, syscall.EROFS:
		class = fault.Denied
	}
	return fault.Wrap(class, errno, "%s", l.shown(name)) // err may name the temporary file
}

// inGuest is the tree of a guest.
type inGuest struct {
	*sftp.Client
	session *Session
}

func (s *Session) files(ctx context.Context) (inGuest, error) {
	client, err := sftp.NewClient(s.client)
	if err != nil {
		return inGuest{}, s.explain(ctx, fault.WithHint(
			fault.New(fault.Invalid, "its sshd offers no sftp: %s", text.Shown(err.Error())),
			"install its sftp server, and keep the user's shell from printing at login"))
	}
	// Servers without this extension may cut longer reads short, which the client would take for the end of the file.
	if _, generous := client.HasExtension("limits@openssh.com"); generous {
		_ = sftp.MaxPacketUnchecked(128 << 10)(client) // it refuses only sizes below 1
	}
	return inGuest{client, s}, nil
}

func (g inGuest) shown(name string) string { return g.session.guest.String() + ":" + text.Shown(name) }

// failure asks for the state of the file system, because sftp has one code for a full disk and most other errors.
func (g inGuest) failure(ctx context.Context, name string, err error) error {
	const (
		readOnly   = 1       // SSH_FXE_STATVFS_ST_RDONLY in OpenSSH's PROTOCOL
		nearlyFull = 4 << 20 // file systems refuse writes a little before the last block
	)
	status, refused := errors.AsType[*sftp.StatusError](err)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fault.New(fault.NotFound, "%s: no such file or directory", g.shown(name))
	case errors.Is(err, fs.ErrPermission):
		return fault.WithHint(fault.New(fault.Denied, "%s: permission denied", g.shown(name)),
			"to copy as root, write root@"+g.session.guest.String())
	case !refused:
		return g.session.explain(ctx, err)
	}
	switch v, err := g.StatVFS(path.Dir(name)); {
	case err != nil:
	case v.Flag&readOnly != 0:
		return fault.New(fault.Denied, "%s: read-only file system", g.shown(name))
	case v.Blocks > 0 && v.Bavail*v.Frsize < nearlyFull, v.Files > 0 && v.Favail == 0:
		return fault.New(fault.NoSpace, "%s: no space left on the guest's disk", g.shown(name))
	}
	return fault.New(fault.Invalid, "%s: the guest reports an error, such as a quota or a bad disk (%s)",
		g.shown(name), text.Shown(status.Error()))
}

// resolve returns the path for sftp, which starts in the user's home and does not know ~.
func resolve(name string) string {
	if name == "" || name == "~" || strings.HasPrefix(name, "~/") {
		return "." + strings.TrimPrefix(name, "~")
	}
	return name
}
