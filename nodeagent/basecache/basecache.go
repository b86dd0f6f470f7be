// Package basecache keeps a node's copies of the base images that are stored in the repository. Each
// is a sparse raw file, which all guests share. A guest uses an image as long as its directory has a
// symbolic link to it, so the cache needs no record of its own.
package basecache

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"fermata/imageio/repository"
	"fermata/nodeagent/lazyfile"
	"fermata/protocol/wait"
)

const (
	fileName   = "image.raw" // in the directory of an image
	gonePrefix = "gone-"     // begins the name of a directory that is being removed

	// An unused image is kept for keepUnused. If less than one in scarce of the file system's blocks
	// are free, it is kept for keepScarce, which bridges a rollback.
	keepUnused = 24 * time.Hour
	keepScarce = 2 * time.Minute
	scarce     = 10
	// tidyEvery is the interval between two looks for unused images.
	tidyEvery = 30 * time.Second
)

// Cache is the cache of one node.
//
// Concurrency: safe for use by several goroutines.
type Cache struct {
	dir, guestsDir string
	log            hclog.Logger

	mu    sync.Mutex                             // held to add a link, and to find and take away unused images
	turns map[repository.Ref]*semaphore.Weighted // weight 1, held while the image is provided; guarded by mu
}

// New returns the cache in dir, for the guests whose directories are in guestsDir.
func New(dir, guestsDir string, log hclog.Logger) *Cache {
	return &Cache{dir: dir, guestsDir: guestsDir, log: log, turns: map[repository.Ref]*semaphore.Weighted{}}
}

func nameOf(ref repository.Ref) string { return fmt.Sprintf("%s-%d", ref.ID, ref.Size) }

// Path returns the path of an image's file.
func (c *Cache) Path(ref repository.Ref) string { return filepath.Join(c.dir, nameOf(ref), fileName) }

// Has reports whether the cache has all of an image, and how much space the image takes already.
func (c *Cache) Has(ref repository.Ref) (complete bool, bytes int64) {
	state, _ := lazyfile.StateOf(c.Path(ref))
	return state == lazyfile.Complete, c.taken(nameOf(ref))
}

// taken returns the space that the image in a directory takes, in bytes.
func (c *Cache) taken(name string) int64 {
	var st unix.Stat_t
	if unix.Stat(filepath.Join(c.dir, name, fileName), &st) != nil {
		return 0
	}
	return st.Blocks * 512
}

// Request asks for an image.
type Request struct {
	Image    repository.Ref
	Reader   *repository.Reader
	Link     string                 // path of the link to create, in the directory of a guest
	Lazy     func(bytes int64) bool // reports whether so much data may be copied later
	Progress func(doneBytes int64)  // as in repository.ReadOptions

	DataProgress func(doneBytes, totalBytes int64) // likewise
}

// Provide puts an image into the cache unless it is there, and links to it. If the image is not
// complete, the caller must have it filled (package lazyfile).
func (c *Cache) Provide(ctx context.Context, r Request) (complete bool, err error) {
	turn, err := c.link(r)
	if err != nil {
		return false, err
	}
	if err := turn.Acquire(ctx, 1); err != nil {
		return false, err
	}
	defer turn.Release(1)
	path := c.Path(r.Image)
	missing := int64(math.MaxInt64) // continue lazily if possible, so that no block is fetched twice
	state, err := lazyfile.StateOf(path)
	if state == lazyfile.Broken && (err == nil || errors.Is(err, fs.ErrNotExist)) {
		missing, err = c.begin(ctx, r)
	}
	if err != nil {
		return false, err
	}
	c.touch(nameOf(r.Image))
	if state == lazyfile.Complete || r.Lazy(missing) {
		return state == lazyfile.Complete, nil
	}
	// If the file is being filled for other guests, both write the same bytes.
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return false, err
	}
	defer f.Close()
	opt := repository.ReadOptions{Progress: r.Progress, DataProgress: r.DataProgress}
	if err := r.Reader.ReadImage(ctx, r.Image, f, opt); err != nil {
		return false, err
	}
	return true, lazyfile.Finish(f)
}

// link protects an image from removal, and returns its turn.
func (c *Cache) link(r Request) (*semaphore.Weighted, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.turns[r.Image] == nil {
		c.turns[r.Image] = semaphore.NewWeighted(1)
	}
	return c.turns[r.Image], os.Symlink(c.Path(r.Image), r.Link)
}

// begin creates the empty file of an image, and returns how many bytes are missing. It uses a new
// directory, so that no crash can put an old record beside the new file.
func (c *Cache) begin(ctx context.Context, r Request) (missing int64, err error) {
	image, err := r.Reader.Open(ctx, r.Image)
	if err != nil {
		return 0, err
	}
	data, err := image.Data(ctx)
	if err != nil {
		return 0, err
	}
	path := c.Path(r.Image)
	if err := os.RemoveAll(filepath.Dir(path)); err != nil {
		return 0, err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return 0, err
	}
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return 0, err
	}
	if err := os.Truncate(path, (r.Image.Size+511)&^511); err != nil { // QEMU reads whole sectors
		return 0, err
	}
	return data.Bytes(), lazyfile.Begin(path, data)
}

// touch records that an image is in use now. If that fails, the image is only removed earlier.
func (c *Cache) touch(name string) {
	_ = os.Chtimes(filepath.Join(c.dir, name), time.Time{}, time.Now())
}

// sort returns the directories in the cache that a guest uses or keep names, and the others.
func (c *Cache) sort(keep []repository.Ref) (used map[string]bool, unused []fs.DirEntry, err error) {
	all, err := list(c.dir)
	if err != nil || len(all) == 0 {
		return nil, nil, err
	}
	used = map[string]bool{}
	for _, ref := range keep {
		used[nameOf(ref)] = true
	}
	err = filepath.WalkDir(c.guestsDir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.Type() == fs.ModeSymlink {
			var target string
			if target, err = os.Readlink(path); err == nil {
				used[filepath.Base(filepath.Dir(target))] = true
			}
		}
		if errors.Is(err, fs.ErrNotExist) { // the guest was removed meanwhile
			return nil
		}
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	for _, e := range all {
		if !used[e.Name()] {
			unused = append(unused, e)
		}
	}
	return used, unused, nil
}

func list(dir string) ([]fs.DirEntry, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return entries, err
}

// Spare returns how many bytes Evict can free.
func (c *Cache) Spare(keep []repository.Ref) (bytes int64, err error) {
	_, unused, err := c.sort(keep)
	for _, e := range unused {
		bytes += c.taken(e.Name())
	}
	return bytes, err
}

// Evict removes the images that no guest has used for some time, except for those in keep. It returns
// how many bytes it has freed.
func (c *Cache) Evict(unusedFor time.Duration, keep []repository.Ref) (bytes int64, err error) {
	gone, err := c.takeAway(unusedFor, keep)
	for _, name := range gone {
		bytes += c.taken(name)
		err = errors.Join(err, os.RemoveAll(filepath.Join(c.dir, name)))
	}
	if len(gone) > 0 {
		c.log.Info("unused base images removed", "images", len(gone), "freed-bytes", bytes)
	}
	return bytes, err
}

// takeAway renames the directories that Evict removes, and returns their new names. The removal of a
// large file takes too long to hold the lock.
func (c *Cache) takeAway(unusedFor time.Duration, keep []repository.Ref) (gone []string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	used, unused, err := c.sort(keep)
	for name := range used {
		c.touch(name)
	}
	for _, e := range unused {
		name := e.Name()
		if !strings.HasPrefix(name, gonePrefix) {
			if info, err := e.Info(); err != nil || unusedFor > 0 && time.Since(info.ModTime()) < unusedFor {
				continue
			}
			name = gonePrefix + rand.Text()
			if err := os.Rename(filepath.Join(c.dir, e.Name()), filepath.Join(c.dir, name)); err != nil {
				return gone, err
			}
		}
		gone = append(gone, name)
	}
	return gone, err
}

// Run removes unused images until ctx ends.
func (c *Cache) Run(ctx context.Context) {
	for wait.For(ctx, tidyEvery) == nil {
		keep := keepUnused
		var st unix.Statfs_t
		if unix.Statfs(c.dir, &st) == nil && st.Bavail < st.Blocks/scarce {
			keep = keepScarce
		}
		if _, err := c.Evict(keep, nil); err != nil {
			c.log.Warn("cannot remove unused base images", "error", err)
		}
	}
}
