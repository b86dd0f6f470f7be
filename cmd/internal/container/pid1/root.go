package pid1

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
)

// The disks of a container are its guest's first.
const imageDisk, changesDisk = "/dev/vda", "/dev/vdb"

// enterImage makes the image, with the writable disk above it, the root. It returns the root of that disk.
func enterImage(p plan.Plan) (*os.File, error) {
	const lower, changes, root = "/image", "/changes", "/new"
	const upper, work = changes + "/upper", changes + "/work"
	if err := inTurn(
		func() error { return mount("devtmpfs", "/dev", "devtmpfs", 0, "") },
		func() error { return loadModules(p.Modules) },
		func() error { return mount(imageDisk, lower, p.FileSystem, unix.MS_RDONLY, "") },
		func() error { return formatIfEmpty(changesDisk, plan.EmptyDisk) },
		func() error { return mountChanges(changes) },
		func() error { return os.Remove(plan.EmptyDisk) },
		func() error { return makeUpper(upper, work, lower) },
		func() error {
			options := "redirect_dir=on,xino=on,lowerdir=" + lower + ",upperdir=" + upper + ",workdir=" + work
			return mount("overlay", root, "overlay", unix.MS_NOATIME, options)
		},
		func() error { return mount(plan.Dir, root+plan.Dir, "", unix.MS_BIND, "") },
	); err != nil {
		return nil, err
	}
	disk, err := os.Open(changes)
	if err != nil {
		return nil, err
	}
	return disk, inTurn(
		func() error { return os.Chdir(root) },
		func() error { return mount(".", "/", "", unix.MS_MOVE, "") },
		func() error { return unix.Chroot(".") },
		func() error { return os.Chdir("/") },
		mountSystem,
	)
}

func inTurn(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func mount(what, at, kind string, flags uintptr, options string) error {
	if err := os.MkdirAll(at, 0o755); err != nil {
		return err
	}
	if err := unix.Mount(what, at, kind, flags, options); err != nil {
		return fmt.Errorf("mount %s (%s) at %s: %w", what, kind, at, err)
	}
	return nil
}

func loadModules(names []string) error {
	for _, name := range names {
		module, err := os.Open(filepath.Join(plan.Modules, name))
		if err == nil {
			err = cmp.Or(unix.FinitModule(int(module.Fd()), "", 0), module.Close())
		}
		if err != nil && !errors.Is(err, unix.EEXIST) && !errors.Is(err, unix.ENODEV) { // ENODEV: not for this machine
			return fmt.Errorf("load the module %s: %w", name, err)
		}
	}
	return nil
}

// formatIfEmpty writes the blocks of plan.EmptyDisk to a disk whose first block is zero. That one comes last, so a
// power cut leaves either no file system or a whole one.
func formatIfEmpty(disk, blocks string) (err error) {
	to, err := os.OpenFile(disk, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	first := make([]byte, plan.BlockBytes)
	if _, err := to.ReadAt(first, 0); err != nil || !bytes.Equal(first, make([]byte, plan.BlockBytes)) {
		return err
	}
	all, err := os.ReadFile(blocks)
	if err != nil {
		return err
	}
	const record = 8 + plan.BlockBytes
	for _, part := range [][]byte{all[record:], all[:record]} {
		for r := range slices.Chunk(part, record) {
			if _, err := to.WriteAt(r[8:], int64(binary.LittleEndian.Uint64(r))); err != nil {
				return err
			}
		}
		if err := to.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// makeUpper makes the directories of the overlay at the first boot. The root has the owner and mode of upper.
func makeUpper(upper, work, lower string) error {
	if _, err := os.Stat(work); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var st unix.Stat_t
	return inTurn(
		func() error { return unix.Stat(lower, &st) },
		func() error { return os.MkdirAll(upper, 0o755) },
		func() error { return os.Chown(upper, int(st.Uid), int(st.Gid)) },
		// Container engines, too, let every user into the root. mksquashfs often gets it from mktemp.
		func() error { return unix.Chmod(upper, st.Mode&0o7777|0o055) },
		func() error { return os.Mkdir(work, 0o700) },
	)
}

// mountSystem adds what the OCI runtime specification promises (config-linux.md, Default Filesystems).
func mountSystem() error {
	const plain = unix.MS_NOSUID | unix.MS_NODEV
	if err := inTurn(
		func() error { return mount("proc", "/proc", "proc", plain, "") },
		func() error { return mount("sysfs", "/sys", "sysfs", plain, "") },
		func() error { return mount("devtmpfs", "/dev", "devtmpfs", unix.MS_NOSUID, "") },
		func() error {
			return mount("devpts", "/dev/pts", "devpts", unix.MS_NOSUID, "gid=5,mode=620,ptmxmode=666")
		},
		func() error { return mount("shm", "/dev/shm", "tmpfs", plain, "mode=1777") },
		func() error { return errors.Join(os.Symlink("/proc/self/fd", "/dev/fd"), makeTemporary()) },
		provideShell,
	); err != nil {
		return err
	}
	for fd, name := range []string{"stdin", "stdout", "stderr"} {
		if err := os.Symlink(fmt.Sprint("/proc/self/fd/", fd), "/dev/"+name); err != nil {
			return err
		}
	}
	// Few programs need these, and a kernel may lack them.
	_ = mount("mqueue", "/dev/mqueue", "mqueue", plain, "")
	_ = mount("cgroup2", "/sys/fs/cgroup", "cgroup2", plain, "")
	return nil
}

func makeTemporary() error {
	if err := os.Mkdir("/tmp", 0o777); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return os.Chmod("/tmp", fs.ModeSticky|0o777)
}

// provideShell lets scripts run in an image without a shell. The entry point of a SIF is always one.
func provideShell() error {
	if _, err := os.Lstat("/bin/sh"); errors.Is(err, fs.ErrNotExist) && os.MkdirAll("/bin", 0o755) == nil {
		return os.Symlink(plan.Tools+"/sh", "/bin/sh")
	}
	return nil
}

// writableDisks opens each file system of a disk that is mounted for writing. The last is that of changes, because the
// others may be loop devices on it.
func writableDisks(changes *os.File) (all []*os.File, _ error) {
	mounts, err := mountinfo.GetMounts(nil)
	seen, paths := map[string]bool{changesDisk: true}, []string{fmt.Sprint("/proc/self/fd/", changes.Fd())}
	for _, m := range mounts {
		if strings.HasPrefix(m.Source, "/dev/") && strings.HasPrefix(m.VFSOptions, "rw") && !seen[m.Source] {
			seen[m.Source], paths = true, append(paths, m.Mountpoint)
		}
	}
	for _, path := range slices.Backward(paths) {
		f, openErr := os.Open(path)
		if err = cmp.Or(err, openErr); openErr == nil {
			all = append(all, f)
		}
	}
	return all, err
}
