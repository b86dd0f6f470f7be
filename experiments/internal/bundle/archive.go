package bundle

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"fermata/internal/atomicfile"
)

// Archive writes a bundle as a compressed tar file to dir, and returns its path. It replaces one of the same version.
func (o Options) Archive(ctx context.Context, dir string) (path string, err error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	work, err := os.MkdirTemp(dir, ".new-")
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(work)) }()
	version, err := o.write(ctx, filepath.Join(work, "tree"))
	if err != nil {
		return "", err
	}
	top := "fermata-" + version
	path = filepath.Join(dir, top+"-linux-x86_64.tar.gz")
	return path, atomicfile.Fill(path, atomicfile.Options{Mode: 0o644}, func(f *os.File) error {
		tar := exec.CommandContext(ctx, "tar", "-c", "-z", "-f", "-", "--sort=name", "--owner=0", "--group=0",
			"--numeric-owner", "--transform=s,^tree,"+top+",S", "-C", work, "tree")
		var said strings.Builder
		tar.Stdout, tar.Stderr = f, &said
		if err := tar.Run(); err != nil {
			return fmt.Errorf("tar: %w: %s", err, strings.TrimSpace(said.String()))
		}
		return nil
	})
}
