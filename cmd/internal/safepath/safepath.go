// Package safepath finds out whether another user could replace or change a directory.
package safepath

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// maxLinks is the number of symbolic links that Linux follows in one path (path_resolution(7)).
const maxLinks = 40

// Place is a directory that has to be safe from other users.
type Place struct {
	Dir            string // absolute
	Name           string // in errors, such as "the cache"
	Elsewhere      string // the hint that says how to choose another
	TrustAncestors bool   // only Dir itself counts
}

// Check refuses a directory that is missing (not-found), or that others could replace or change (denied). It walks the
// path as the kernel does, because whoever can replace a directory or a link on the way decides where it ends.
func (p Place) Check() error {
	var top unix.Stat_t
	if err := unix.Stat("/", &top); err != nil {
		return fmt.Errorf("look at /: %w", err)
	}
	at, links, place := "/", 0, p.Name+" "+text.Shown(p.Dir)
	for rest := p.Dir; rest != ""; {
		var name string
		name, rest, _ = strings.Cut(rest, "/")
		next := filepath.Join(at, name) // at has no links, so .. is its parent
		var st unix.Stat_t
		counts := !p.TrustAncestors || strings.Trim(rest, "/") == ""
		switch err := unix.Lstat(next, &st); {
		case errors.Is(err, fs.ErrNotExist):
			return fault.New(fault.NotFound, "%s is missing", place)
		case err != nil:
			return fmt.Errorf("look at %s: %w", text.Shown(next), err)
		case counts && st.Uid != 0 && st.Uid != top.Uid && int(st.Uid) != os.Geteuid(): // a namespace may not map root
			return fault.WithHint(fault.New(fault.Denied, "%s owns %s, and could replace %s",
				User(int(st.Uid)), text.Shown(next), place), "it must be root's or yours; or "+p.Elsewhere)
		case st.Mode&unix.S_IFMT == unix.S_IFLNK:
			target, err := os.Readlink(next)
			if links++; err != nil || links > maxLinks {
				return fault.New(fault.Invalid, "the link %s cannot be followed", text.Shown(next))
			}
			if rest = target + "/" + rest; filepath.IsAbs(target) {
				at = "/"
			}
		case counts && st.Mode&unix.S_ISVTX == 0 &&
			(st.Mode&0o002 != 0 || st.Mode&0o020 != 0 && !groupIsPrivate(next, st)):
			return fault.WithHint(fault.New(fault.Denied, "other users can write to %s, and could replace %s",
				text.Shown(next), place), "prevent that with chmod +t or chmod go-w; or "+p.Elsewhere)
		default:
			at = next
		}
	}
	return nil
}

// User names a user in a message.
func User(uid int) string {
	if u, err := user.LookupId(strconv.Itoa(uid)); err == nil {
		return fmt.Sprintf("user %s (%d)", text.Shown(u.Username), uid)
	}
	return fmt.Sprintf("user %d", uid)
}

// groupIsPrivate reports whether only this user is meant by the group of a directory. Many distributions give each user
// a group of the same name, and the umask 002. With an ACL, the group's bits stand for others, too (acl(5)).
func groupIsPrivate(dir string, st unix.Stat_t) bool {
	gid := strconv.Itoa(int(st.Gid))
	u, userErr := user.LookupId(strconv.Itoa(os.Geteuid()))
	g, groupErr := user.LookupGroupId(gid)
	_, noACL := unix.Getxattr(dir, "system.posix_acl_access", nil)
	return os.Geteuid() != 0 && userErr == nil && groupErr == nil && u.Gid == gid && g.Name == u.Username && noACL != nil
}
