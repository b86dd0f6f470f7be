package storage

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// mount is a line of /proc/self/mountinfo.
type mount struct{ *mountinfo.Info }

func (m mount) options() []string { return strings.Split(m.Options+","+m.VFSOptions, ",") }

// has reports whether the mount has any of these options.
func (m mount) has(options ...string) bool {
	return slices.ContainsFunc(m.options(), func(o string) bool { return slices.Contains(options, o) })
}

// value returns the value of an option, or "".
func (m mount) value(key string) string {
	for _, o := range m.options() {
		if value, found := strings.CutPrefix(o, key+"="); found {
			return unescape(value)
		}
	}
	return ""
}

// unescape undoes the escapes of fstab(5).
func unescape(s string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(s)
}

// mountOf returns the ID of the mount that holds a directory (statx(2), since Linux 5.8), or else 0.
func mountOf(dir string) (uint64, error) {
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_MNT_ID, &st); err != nil {
		return 0, &os.PathError{Op: "stat", Path: dir, Err: err}
	}
	return st.Mnt_id, nil
}

// findMount returns the mount with an ID, or else the one that the path of dir suggests. It reads only the mount
// table, so it works while the file system hangs.
func findMount(dir string, id uint64) (found mount, _ error) {
	all, err := mountinfo.GetMounts(nil)
	if err != nil {
		return found, err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return found, err
	}
	for _, m := range all {
		if id != 0 && uint64(m.ID) == id {
			return mount{m}, nil
		}
		if isBelow(dir, m.Mountpoint) && (found.Info == nil || len(m.Mountpoint) >= len(found.Mountpoint)) {
			found.Info = m
		}
	}
	if found.Info == nil {
		return found, errors.New("the mount table has no line for it")
	}
	return found, nil
}

// isBelow reports whether a path is dir, or inside it.
func isBelow(path, dir string) bool {
	return strings.HasPrefix(path+"/", strings.TrimSuffix(dir, "/")+"/")
}
