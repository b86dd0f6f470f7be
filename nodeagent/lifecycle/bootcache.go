package lifecycle

import (
	"os"
	"path/filepath"
	"slices"
	"sync"

	"fermata/imageio/repository"
)

// cachedBootFiles is how many kernels and RAM disks a node keeps. One of each has some tens of MiB.
const cachedBootFiles = 8

// bootCache keeps the kernels and RAM disks that were restored last, as hard links. QEMU cannot start without them, and
// to restore them takes half as long as that start. The files are not synced, so each agent begins with none.
// The zero value is empty.
//
// Concurrency: safe for use by several goroutines.
type bootCache struct {
	mu    sync.Mutex
	paths []string // the one that was used last comes last; guarded by mu
}

func bootCacheDir(stateDir string) string { return filepath.Join(stateDir, "boot-files") }

// link makes target the file with this content, and reports whether the cache has it.
func (c *bootCache) link(stateDir string, ref repository.Ref, target string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	path := filepath.Join(bootCacheDir(stateDir), ref.ID.String())
	i := slices.Index(c.paths, path)
	if i < 0 {
		return false
	}
	c.paths = slices.Delete(c.paths, i, i+1)
	if os.Link(path, target) != nil {
		return false
	}
	c.paths = append(c.paths, path)
	return true
}

// add keeps a file that nobody will change. If that fails, the next restart reads the file again.
func (c *bootCache) add(stateDir string, ref repository.Ref, file string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	dir := bootCacheDir(stateDir)
	if len(c.paths) == 0 {
		_ = os.RemoveAll(dir)
	}
	path := filepath.Join(dir, ref.ID.String())
	if os.MkdirAll(dir, 0o700) != nil || os.Link(file, path) != nil {
		return
	}
	if c.paths = append(c.paths, path); len(c.paths) > cachedBootFiles {
		_ = os.Remove(c.paths[0])
		c.paths = slices.Delete(c.paths, 0, 1)
	}
}
