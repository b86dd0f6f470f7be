// Package account lets root use a directory as the user who owns it. A file system that squashes root on some machines
// treats that user alike on all of them.
//
// A directory asks for this with its set-user-ID bit, to which Linux gives no meaning. So the setting is the same for
// every program on every machine. It gives the owner nothing that the set-group-ID bit would not.
package account

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// Account is a user and a group. A nil *Account stands for those of this process.
type Account struct{ UID, GID int }

// Of returns the account with which this process uses a directory. A missing directory asks for none.
func Of(dir string) (*Account, error) {
	if os.Geteuid() != 0 {
		return nil, nil
	}
	info, err := os.Stat(dir)
	if errors.Is(err, fs.ErrNotExist) || err == nil && info.Mode()&fs.ModeSetuid == 0 {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	owner := info.Sys().(*syscall.Stat_t)
	return &Account{UID: int(owner.Uid), GID: int(owner.Gid)}, nil
}

// Give makes a the account of a directory. Everybody may then see the names in the directory itself, as a squashed
// root has to.
func (a *Account) Give(dir string) error {
	if err := os.Chown(dir, a.UID, a.GID); err != nil {
		return err
	}
	return os.Chmod(dir, fs.ModeSetuid|0o755)
}

// Do calls op with the account's rights to files. Goroutines that op starts do not have them.
func (a *Account) Do(op func() error) error {
	if a == nil {
		return op()
	}
	runtime.LockOSThread() // setfsuid(2) concerns one thread
	err := become(a.UID, a.GID)
	if err == nil {
		err = op()
	}
	if back := become(os.Geteuid(), os.Getegid()); back != nil {
		return errors.Join(err, back) // the thread stays locked, and ends with its goroutine
	}
	runtime.UnlockOSThread()
	return err
}

// become asks twice, because the calls report no errors, but return the earlier ID.
func become(uid, gid int) error {
	_, _ = unix.Setfsgid(gid), unix.Setfsuid(uid)
	isGID, _ := unix.SetfsgidRetGid(gid)
	isUID, _ := unix.SetfsuidRetUid(uid)
	if isUID != uid || isGID != gid {
		return fmt.Errorf("use files as user %d and group %d: %w", uid, gid, syscall.EPERM)
	}
	return nil
}
