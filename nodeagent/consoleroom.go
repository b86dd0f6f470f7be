package nodeagent

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
)

// consoleRoom is the disk space that is allocated beyond the end of a console's log, because QEMU discards the output
// that it cannot append. At least half of it is there when the disk fills up.
const consoleRoom = 1 << 20

// seekTrusted are the file systems on which SEEK_DATA is known to find new data in allocated space; see nextKept.
var seekTrusted = []int64{unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.TMPFS_MAGIC}

// reserveForConsoles renews the room of all consoles. It returns an error only if the disk is too full for that.
func (a *Agent) reserveForConsoles() (full error) {
	for _, c := range a.host.Clusters() {
		for _, g := range c.Guests() {
			err := reserveBehind(g.Machine.ConsolePath(), min(consoleRoom, a.cfg.ConsoleBytes/4))
			if fault.ClassOf(err) == fault.NoSpace { // otherwise the guest has just ended, or was adopted
				full = err
			}
		}
	}
	return full
}

// reserveBehind allocates room beyond the end of a file, without changing its size.
func reserveBehind(path string, room int64) error {
	var file unix.Stat_t
	if err := unix.Lstat(path, &file); err != nil || file.Blocks*512 >= file.Size+room/2 {
		return err
	}
	var system unix.Statfs_t
	if err := unix.Statfs(path, &system); err != nil || !slices.Contains(seekTrusted, system.Type) {
		return err
	}
	fd, err := unix.Open(path, unix.O_WRONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return errors.Join(unix.Fallocate(fd, unix.FALLOC_FL_KEEP_SIZE, file.Size, room), unix.Close(fd))
}
