package guests

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

//go:embed cloud.sh
var cloudScript string

// CloudImage returns the absolute path of a qcow2 image of Debian that is made like the cloud images of vendors. It
// boots with BIOS and UEFI, and has cloud-init, sshd, rsync, Open MPI and an NFS server that is off. Nobody may write
// to the image.
//
// dir is the directory of ImageFiles. The first call builds the image in the directory cloud beside it, which needs
// root and takes minutes.
func CloudImage(ctx context.Context, dir string) (path string, err error) {
	dir = filepath.Join(dir, "..", "cloud")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	recipe := sha256.Sum256([]byte(cloudScript))
	if path, err = filepath.Abs(filepath.Join(dir, fmt.Sprintf("cloud-%x.qcow2", recipe[:4]))); err != nil {
		return "", err
	}
	lock, err := os.Open(dir) // tests of two packages may want the image at the same time
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return "", fmt.Errorf("lock %s: %w", dir, err)
	}
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		return path, err
	}
	if err := buildCloud(ctx, path); err != nil {
		return "", fmt.Errorf("build the cloud image: %w", err)
	}
	return path, nil
}

func buildCloud(ctx context.Context, path string) (err error) {
	work := filepath.Join(filepath.Dir(path), "work")
	if err := errors.Join(os.RemoveAll(work), os.MkdirAll(work, 0o755)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(work)) }()
	// The mounts of mmdebstrap end with their namespace, also after an interrupt.
	cmd := exec.CommandContext(ctx, "unshare", "--mount", "bash", "-c", cloudScript, "cloud.sh", work)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w:\n%s", err, out)
	}
	return os.Rename(filepath.Join(work, "cloud.qcow2"), path)
}
