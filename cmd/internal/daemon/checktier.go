package daemon

import (
	"cmp"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/cmd/internal/render"
)

// tier checks the directory for transient checkpoints, if there is one.
func (c *checks) tier(f config.Agent) {
	t, path := f.Tier, string(f.Tier.Dir)
	if path == "" {
		return
	}
	problems := []error{writable(path)}
	var dir unix.Stat_t
	if unix.Lstat(path, &dir) == nil &&
		(dir.Mode&unix.S_IFMT != unix.S_IFDIR || dir.Mode&0o022 != 0 || int(dir.Uid) != os.Geteuid()) {
		problems = append(problems, problem("name a directory that does not exist yet",
			"%s is not a directory that only user %d can write to", path, os.Geteuid()))
	}
	st := fileSystemOf(path)
	if size := int64(st.Blocks) * st.Bsize >> 20; size > 0 && size < t.SizeMiB {
		problems = append(problems, problem("lower tier.size_mib",
			"tier.size_mib is %d, but the file system of %s holds only %d MiB", t.SizeMiB, path, size))
	}
	if st.Type != unix.TMPFS_MAGIC && sameFileSystem(path, string(f.Repository.Dir)) {
		problems = append(problems, warning{problem("use tmpfs, DAX or a local disk",
			"%s is on the file system of the repository, and would hang with it", path)})
	}
	found := fmt.Sprintf("%s in %s, failure group %s", render.Bytes(t.SizeMiB<<20), path, cmp.Or(t.FailureGroup, f.Name))
	switch {
	case st.Type != unix.TMPFS_MAGIC:
		found += "; not on a tmpfs"
	case sameFileSystem(path, doctor.Existing(string(f.MemoryDir))):
		found += "; shares the tmpfs of memory_dir"
	}
	c.add("tier", found, problems...)
}

func sameFileSystem(a, b string) bool {
	var x, y syscall.Stat_t
	return syscall.Stat(doctor.Existing(a), &x) == nil && syscall.Stat(b, &y) == nil && x.Dev == y.Dev
}
