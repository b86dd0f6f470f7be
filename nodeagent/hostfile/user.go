package hostfile

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"fermata/protocol/api"
)

type userKey struct{}

// As returns a context in which files are opened with the permissions of a user, or with those of the agent if
// user is nil. Rules apply in both cases.
func As(ctx context.Context, user *api.User) context.Context {
	return context.WithValue(ctx, userKey{}, user)
}

// openAs calls open with the permissions of the user of ctx. Linux keeps credentials for each thread
// (credentials(7)), so other goroutines are not affected.
func openAs(ctx context.Context, open func() (*os.File, error)) (*os.File, error) {
	user, _ := ctx.Value(userKey{}).(*api.User)
	if user == nil || os.Geteuid() != 0 && int(user.Uid) == os.Geteuid() { // only root may set groups, even its own
		return open()
	}
	own, err := unix.Getgroups()
	if err != nil {
		return nil, err
	}
	groups := make([]int, len(user.Groups))
	for i, g := range user.Groups {
		groups[i] = int(g)
	}
	runtime.LockOSThread()
	defer func() {
		if become(os.Geteuid(), os.Getegid(), own) == nil { // otherwise the thread ends with its goroutine
			runtime.UnlockOSThread()
		}
	}()
	if err := become(int(user.Uid), int(user.Gid), groups); err != nil {
		return nil, fmt.Errorf("act as user %d: %w", user.Uid, err)
	}
	return open()
}

// become sets the credentials with which the calling thread accesses files. setfsuid(2) reports no errors, but
// returns the previous value, so it is called twice.
func become(uid, gid int, groups []int) error {
	err := errors.Join(unix.Setgroups(groups), unix.Setfsgid(gid), unix.Setfsuid(uid))
	isGID, _ := unix.SetfsgidRetGid(gid)
	isUID, _ := unix.SetfsuidRetUid(uid)
	if err == nil && (isUID != uid || isGID != gid) {
		return unix.EPERM
	}
	return err
}
