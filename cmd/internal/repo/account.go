package repo

import (
	"errors"
	"io/fs"
	"os"
	"os/user"
	"strconv"
	"strings"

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
	if err = os.Mkdir(dir, 0o700); err == nil || errors.Is(err, fs.ErrExist) {
		err = a.Give(dir)
	}
	if errors.Is(err, fs.ErrPermission) {
		return fault.WithHint(fault.Wrap(fault.Denied, err, "--account %s", name),
			"run the command as root, on a machine where the file system does not squash root")
	}
	return err
}

// findAccount also takes numbers, because this program sees only the users in /etc/passwd.
func findAccount(name string) (*account.Account, error) {
	uid, gid, numeric := strings.Cut(name, ":")
	if !numeric {
		u, err := user.Lookup(name)
		if err != nil {
			return nil, app.Usagef("--account %q: want a user in /etc/passwd, or UID:GID", name)
		}
		uid, gid = u.Uid, u.Gid
	}
	u, uErr := strconv.ParseUint(uid, 10, 31)
	g, gErr := strconv.ParseUint(gid, 10, 31)
	if uErr != nil || gErr != nil || u == 0 {
		return nil, app.Usagef("--account %q: want a user other than root, by name or as UID:GID", name)
	}
	return &account.Account{UID: int(u), GID: int(g)}, nil
}
