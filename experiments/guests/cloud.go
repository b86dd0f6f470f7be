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

// MirrorName is the host from which a StockImage installs packages.
const MirrorName = "mirror.example.org"

// CloudImage returns the absolute path of a qcow2 image of Debian that is made like the cloud images of vendors, but
// boots sooner. It boots with BIOS and UEFI, and has cloud-init, sshd, rsync, Open MPI and an NFS server that is off.
// Nobody may write to the image.
//
// dir is the directory of ImageFiles. The first call builds the image in the directory cloud beside it, which needs
// root and takes minutes.
func CloudImage(ctx context.Context, dir string) (path string, err error) {
	return cloudImage(ctx, dir, "lean")
}

// StockImage is like CloudImage, but has the services and the network set-up of Debian's own cloud image, and like that
// no rsync. mirror is a directory with that package, which apt expects at http://MirrorName/.
func StockImage(ctx context.Context, dir string) (path, mirror string, err error) {
	path, err = cloudImage(ctx, dir, "stock")
	return path, filepath.Join(filepath.Dir(path), "mirror"), err
}

func cloudImage(ctx context.Context, dir, kind string) (path string, err error) {
	dir = filepath.Join(dir, "..", "cloud")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	recipe := sha256.Sum256([]byte(cloudScript))
	path, err = filepath.Abs(filepath.Join(dir, fmt.Sprintf("%s-%x", kind, recipe[:4]), "cloud.qcow2"))
	if err != nil {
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
	if err := buildCloud(ctx, kind, filepath.Dir(path)); err != nil {
		return "", fmt.Errorf("build the cloud image: %w", err)
	}
	return path, nil
}

func buildCloud(ctx context.Context, kind, dir string) (err error) {
	work := filepath.Join(filepath.Dir(dir), "work")
	if err := errors.Join(os.RemoveAll(work), os.MkdirAll(work, 0o755)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(work)) }()
	// The mounts of mmdebstrap end with their namespace, also after an interrupt.
	cmd := exec.CommandContext(ctx, "unshare", "--mount", "bash", "-c", cloudScript, "cloud.sh", work, kind, MirrorName)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w:\n%s", err, out)
	}
	return os.Rename(filepath.Join(work, "out"), dir)
}
