// Package quota reads the quotas that limit what this process may write into a directory.
//
// It knows the quotas of users, groups and projects on local file systems (since Linux 5.14) and on Lustre, and those
// of directories on CephFS. GPFS, BeeGFS and NFS do not tell; there, only a write that fails with EDQUOT shows one.
package quota

import (
	"fmt"
	"math"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/internal/account"
)

// Quota is one limit, with what counts against it.
type Quota struct {
	Of           string // such as "user 1000", "group 100", "project 7" or "directory /ceph/hpc"
	Bytes, Files Amount
}

// Amount is a number of bytes or files, and its limits. A limit of 0 is none.
type Amount struct {
	Used, Soft, Hard uint64
	Expired          bool // Used has been above Soft for so long that Soft is enforced
}

// Limit returns how much may be used for good, or 0 if there is no limit.
func (a Amount) Limit() uint64 {
	if a.Soft == 0 || a.Hard != 0 && a.Hard < a.Soft {
		return a.Hard
	}
	return a.Soft
}

// Left returns how much more can be written now. Without a limit, that is math.MaxInt64.
func (a Amount) Left() int64 {
	limit := a.Hard
	if a.Expired {
		limit = a.Limit()
	}
	if limit == 0 {
		return math.MaxInt64
	}
	return int64(min(limit-min(limit, a.Used), math.MaxInt64))
}

// On returns the quotas that apply to new files of this process in a directory. It leaves out those that the file
// system does not reveal. It takes a few calls of the file system, and one or two for each level of CephFS above the
// directory; they cannot be cancelled.
func On(path string) ([]Quota, error) {
	a, err := account.Of(path)
	if err != nil {
		return nil, err
	}
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = dir.Close() }() // only read
	var disk unix.Statfs_t
	var info unix.Stat_t
	fd := int(dir.Fd())
	if err := unix.Fstatfs(fd, &disk); err != nil {
		return nil, &os.PathError{Op: "statfs", Path: path, Err: err}
	}
	if err := unix.Fstat(fd, &info); err != nil {
		return nil, &os.PathError{Op: "stat", Path: path, Err: err}
	}
	ask := askKernel
	switch disk.Type {
	case unix.CEPH_SUPER_MAGIC, unix.FUSE_SUPER_MAGIC:
		return ofDirectories(path, attribute), nil
	case lustreMagic:
		ask = askLustre
	}
	ids := [...]uint32{user: uint32(os.Geteuid()), group: uint32(os.Getegid()), project: projectOf(fd)}
	if a != nil {
		ids[user], ids[group] = uint32(a.UID), uint32(a.GID)
	}
	if info.Mode&unix.S_ISGID != 0 {
		ids[group] = info.Gid
	}
	var found []Quota
	for kind, name := range [...]string{user: "user", group: "group", project: "project"} {
		if ids[kind] == 0 { // its limits are not enforced; XFS keeps its defaults there
			continue
		}
		if r, ok := ask(fd, uint32(kind), ids[kind]); ok {
			found = appendLimited(found, r.quota(fmt.Sprintf("%s %d", name, ids[kind]), time.Now()))
		}
	}
	return found, nil
}

func appendLimited(all []Quota, q Quota) []Quota {
	if q.Bytes.Limit() == 0 && q.Files.Limit() == 0 {
		return all
	}
	return append(all, q)
}

// The kinds of quota in linux/quota.h.
const (
	user = iota
	group
	project
)

// lustreMagic is LL_SUPER_MAGIC of lustre_user.h.
const lustreMagic = 0x0BD00BD0

// record is struct if_dqblk of quotactl(2), and also Lustre's struct obd_dqblk.
type record struct {
	hardKiB, softKiB, bytes     uint64
	hardFiles, softFiles, files uint64
	bytesDue, filesDue          uint64 // when the soft limit is enforced, in seconds since 1970; 0: it is not exceeded
	_, _                        uint32
}

func (r record) quota(of string, now time.Time) Quota {
	expired := func(due uint64) bool {
		due &= 1<<48 - 1 // Lustre keeps flags above (LQUOTA_GRACE_BITS)
		return due != 0 && int64(due) <= now.Unix()
	}
	return Quota{
		Of:    of,
		Bytes: Amount{Used: r.bytes, Soft: r.softKiB << 10, Hard: r.hardKiB << 10, Expired: expired(r.bytesDue)},
		Files: Amount{Used: r.files, Soft: r.softFiles, Hard: r.hardFiles, Expired: expired(r.filesDue)},
	}
}
