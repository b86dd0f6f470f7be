package storage

import (
	"fmt"
	"strconv"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/doctor"
	"fermata/internal/quota"
	"fermata/protocol/text"
)

// nearlyFull is the share of a limit from which the check warns.
const nearlyFull = 0.9

// A file system is nearly full with fewer free inodes than fewInodes, or if less than littleSpace is left of its last
// tenth. A share alone says little, because a tenth of a large one is plenty.
const (
	fewInodes   = 1000
	littleSpace = 1 << 30
)

// room checks the quotas and the free space. A full repository is no failure, because restarts and deletions work.
func room(space unix.Statfs_t, quotas []quota.Quota, tool string) doctor.Check {
	const remedy = "delete checkpoints with fermata repo prune, or get more room"
	var v verdict
	files := func(n uint64) string { return strconv.FormatUint(n, 10) }
	for _, q := range quotas {
		for _, a := range []struct {
			quota.Amount
			show func(uint64) string
			unit string
		}{{q.Bytes, text.Bytes[uint64], ""}, {q.Files, files, " files"}} {
			used := fmt.Sprintf("%s uses %s of %s%s", text.Shown(q.Of), a.show(a.Used), a.show(a.Limit()), a.unit)
			switch {
			case a.Limit() == 0:
			case a.Left() == 0:
				v.warn(remedy, "%s, so checkpoints fail", used)
			case a.Used > a.Limit():
				v.warn(remedy, "%s, so checkpoints will fail when the grace time ends", used)
			case float64(a.Used) >= nearlyFull*float64(a.Limit()):
				v.warn(remedy, "%s", used)
			default:
				v.notes = append(v.notes, used)
			}
		}
	}
	switch {
	case len(quotas) > 0:
	case tool != "":
		v.notes = append(v.notes, "not visible from here, see "+tool)
	default:
		v.notes = append(v.notes, "none found")
	}
	size, free := space.Blocks*uint64(space.Frsize), space.Bavail*uint64(space.Frsize)
	switch {
	case size == 0: // it does not tell
	case free == 0:
		v.warn(remedy, "the file system is full, so checkpoints fail")
	case space.Files > 0 && space.Ffree == 0:
		v.warn(remedy, "the file system has no free inode, so checkpoints fail")
	case space.Files > 0 && space.Ffree < fewInodes:
		v.warn(remedy, "the file system has only %d of %d inodes free, so checkpoints may fail", space.Ffree, space.Files)
	case free < littleSpace && float64(free) <= (1-nearlyFull)*float64(size):
		v.warn(remedy, "only %s of %s are free, so checkpoints may fail", text.Bytes(free), text.Bytes(size))
	default:
		v.notes = append(v.notes, fmt.Sprintf("%s of %s are free", text.Bytes(free), text.Bytes(size)))
	}
	return v.check("quota", "")
}
