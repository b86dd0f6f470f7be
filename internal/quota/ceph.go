package quota

import (
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// ofDirectories returns CephFS's quotas on a directory and on those above it. They are extended attributes, which read
// returns; see "Quotas" in CephFS's manual.
func ofDirectories(path string, read func(dir, name string) (uint64, bool)) (found []Quota) {
	dir, err := filepath.Abs(path)
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	for ; err == nil; dir = filepath.Dir(dir) {
		q := Quota{Of: "directory " + dir}
		var isCeph bool
		if q.Bytes.Used, isCeph = read(dir, "ceph.dir.rbytes"); !isCeph {
			break
		}
		q.Bytes.Hard, _ = read(dir, "ceph.quota.max_bytes")
		if q.Files.Hard, _ = read(dir, "ceph.quota.max_files"); q.Files.Hard > 0 {
			q.Files.Used, _ = read(dir, "ceph.dir.rentries")
		}
		if found = appendLimited(found, q); dir == "/" {
			break
		}
	}
	return found
}

// attribute reads an extended attribute that is a decimal number.
func attribute(dir, name string) (uint64, bool) {
	var text [32]byte
	n, err := unix.Getxattr(dir, name, text[:])
	if err != nil {
		return 0, false
	}
	number, err := strconv.ParseUint(strings.TrimRight(string(text[:n]), "\x00\n"), 10, 64)
	return number, err == nil
}
