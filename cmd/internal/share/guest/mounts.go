package guest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/mkdirs"
	"fermata/cmd/internal/share"
	"fermata/protocol/wait"
)

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// prepareKernel returns when the kernel offers FUSE. A container's init loads that while it already accepts logins.
func prepareKernel(ctx context.Context) error {
	const device = "/dev/fuse"
	if exists(plan.File) {
		_ = wait.Until(ctx, 10*time.Millisecond, func() (bool, error) { return exists(device) || !exists(plan.Modules), nil })
	} else if !exists(device) {
		_ = exec.CommandContext(ctx, "modprobe", "fuse").Run() // the result counts
	}
	if !exists(device) {
		return errors.New("the guest's kernel lacks FUSE, which shared directories need")
	}
	return nil
}

// mountDisk provides the parent of the stores. The root of a container is an overlay itself, and so cannot hold the
// layers of another. Its disk is mounted a second time for them.
var mountDisk = sync.OnceValue(func() error {
	const disk, dir = "/dev/vdb", share.Base + "/disk"
	if err := os.MkdirAll(dir, 0o755); err != nil || !exists(plan.File) {
		return err
	}
	if err := unix.Mount(disk, dir, "ext4", unix.MS_NOATIME, ""); err != nil {
		return fmt.Errorf("mount %s: %w", disk, err)
	}
	return nil
})

// bind shows a directory or file at the place of a mount, which it makes if necessary.
func bind(from string, m share.Mount) error {
	source, err := os.Stat(from)
	if err != nil || from == m.At {
		return err
	}
	if _, err = os.Stat(m.At); errors.Is(err, fs.ErrNotExist) {
		if source.IsDir() {
			err = mkdirs.All(m.At)
		} else if err = mkdirs.All(filepath.Dir(m.At)); err == nil {
			err = unix.Mknod(m.At, unix.S_IFREG|0o644, 0)
		}
	}
	if err == nil {
		err = unix.Mount(from, m.At, "", unix.MS_BIND, "")
	}
	if err == nil { // otherwise systemd's shared mounts would repeat a mount below this one in the tree itself
		err = unix.Mount("", m.At, "", unix.MS_PRIVATE, "")
	}
	if err == nil && m.ReadOnly {
		err = unix.Mount("", m.At, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV, "")
	}
	return err
}
