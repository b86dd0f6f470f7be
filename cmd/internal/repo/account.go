package repo

import (
	"errors"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"fermata/cmd/internal/app"
	"fermata/internal/account"
	"fermata/protocol/fault"
)

// makeDirFor makes an empty directory for a repository that root uses as another user.
func makeDirFor(name, dir string) error {
	a, err := findAccount(name)
	if err != nil {
		return err
	}
	if err := CheckCreatable(dir); err != nil {
		return err
	}
	if names, _ := os.ReadDir(dir); len(names) > 0 { // an error shows below
		return fault.WithHint(fault.New(fault.Exists, "create repository %s: the directory is not empty", dir),
			"to give a repository an account, use chown -R and chmod 4755")
	}
	if !reaches(a, dir) {
		return fault.WithHint(fault.New(fault.Denied, "--account %s: that user cannot enter a directory above %s", name, dir),
			"allow that with chmod o+x, or choose another place")
	}
	if err = os.Mkdir(dir, 0o700); errors.Is(err, fs.ErrExist) {
		err = a.Give(dir)
	} else if err == nil {
		if err = a.Give(dir); err != nil {
			_ = os.Remove(dir) // the first error says more
		}
	}
	if errors.Is(err, fs.ErrPermission) {
		return fault.WithHint(fault.Wrap(fault.Denied, err, "--account %s", name),
			"run the command as root, on a machine where the file system does not squash root")
	}
	return err
}

// reaches returns false if the account may not look up dir. Other errors show when the directory is made.
func reaches(a *account.Account, dir string) bool {
	return !errors.Is(a.Do(func() error {
		path, err := filepath.Abs(dir)
		if err == nil {
			_, err = os.Stat(path)
		}
		return err
	}), syscall.EACCES)
}

// findAccount takes USER or USER:GROUP. It also takes UID:GID, because this program sees only the names in /etc.
func findAccount(name string) (*account.Account, error) {
	uid, gid, hasGroup := strings.Cut(name, ":")
	if _, err := strconv.Atoi(uid); err != nil || !hasGroup {
		u, err := user.Lookup(uid)
		if err != nil {
			return nil, app.Usagef("--account %q: want a user in /etc/passwd, or UID:GID", name)
		}
		if uid = u.Uid; !hasGroup {
			gid = u.Gid
		}
	}
	if _, err := strconv.Atoi(gid); err != nil {
		g, err := user.LookupGroup(gid)
		if err != nil {
			return nil, app.Usagef("--account %q: want a group in /etc/group, or UID:GID", name)
		}
		gid = g.Gid
	}
	u, uErr := strconv.ParseUint(uid, 10, 31)
	g, gErr := strconv.ParseUint(gid, 10, 31)
	if uErr != nil || gErr != nil || u == 0 {
		return nil, app.Usagef("--account %q: want a user other than root, by name or as UID:GID", name)
	}
	return &account.Account{UID: int(u), GID: int(g)}, nil
}
