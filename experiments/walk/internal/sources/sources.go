// Package sources has what the containers of a walk are made from, and what their cache has lost.
package sources

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"fermata/experiments/walk/internal/image"
	"fermata/experiments/walk/internal/rig"
	"fermata/internal/atomicfile"
)

// Names in the rig.
const (
	Image    = "image.oci"
	Kernel   = "linux/vmlinuz"
	BasesDir = "bases" // for those that exports carry
)

// Sources are the image and the kernel in a rig.
//
// Concurrency: safe for use by several goroutines.
type Sources struct {
	Rig               *rig.Rig
	GuestDir, Program string // as in the walk's configuration
	Log               func(format string, args ...any)

	mu      sync.Mutex // is held during a build
	edition int
	earlier []string          // the paths to which the sources of earlier editions have moved
	lost    map[string][]byte // by their paths
}

// Rebuild replaces the image and the kernel by new editions.
func (s *Sources) Rebuild(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.build(ctx)
}

// Remove takes the image and the kernel away.
func (s *Sources) Remove() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.remove()
}

// Earlier returns the paths of the earlier editions of the image.
func (s *Sources) Earlier() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.earlier)
}

// Forget keeps Refill from putting back what is lost now.
func (s *Sources) Forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lost = nil
}

// build replaces the image and the kernel by new editions. A kernel ignores what is appended to it.
func (s *Sources) build(ctx context.Context) error {
	s.edition++
	s.Log("  edition %d of the image and the kernel", s.edition)
	kernel, err := os.ReadFile(filepath.Join(s.GuestDir, "vmlinuz"))
	if err != nil {
		return err
	}
	path := s.Rig.Path(Kernel)
	return errors.Join(s.remove(), os.Mkdir(filepath.Dir(path), 0o755),
		os.MkdirAll(s.Rig.Path("containers"), 0o755), // the cache, where a lab has it
		os.Symlink(filepath.Join(s.GuestDir, "modules"), filepath.Join(filepath.Dir(path), "modules")),
		os.WriteFile(path, fmt.Append(kernel, s.edition), 0o644),
		image.Write(ctx, s.Rig.Path(Image), s.Program, s.edition))
}

// remove keeps the image where Fermata does not look.
func (s *Sources) remove() error {
	moved := s.Rig.Path(fmt.Sprint("earlier-", len(s.earlier), ".oci"))
	if err := os.Rename(s.Rig.Path(Image), moved); err == nil {
		s.earlier = append(s.earlier, moved)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.RemoveAll(filepath.Dir(s.Rig.Path(Kernel)))
}

// Provide builds the sources if they are missing.
func (s *Sources) Provide(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := os.Stat(s.Rig.Path(Image)); err == nil {
		return nil
	}
	return s.build(ctx)
}

// Lose deletes files of the cache, and any copy of them from an earlier import.
func (s *Sources) Lose(paths ...string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lost == nil {
		s.lost = map[string][]byte{}
	}
	for _, path := range paths {
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		s.Log("  %s is lost", path)
		s.lost[path] = data
		copies, err := filepath.Glob(s.Rig.Path(BasesDir, fmt.Sprintf("*%x*", sha256.Sum256(data))))
		for _, file := range append(copies, path) {
			err = errors.Join(err, os.RemoveAll(file))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Refill puts back what the cache has lost. Only a restart looks for a file that has moved.
func (s *Sources) Refill() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for path, data := range s.lost {
		s.Log("  %s is back", path)
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) { // a purge may have left a link, or no directory
			_, _ = os.Remove(path), os.MkdirAll(filepath.Dir(path), 0o700) // or the write fails
		}
		err := atomicfile.Write(path, data, atomicfile.Options{Mode: 0o400, NoReplace: true})
		if err != nil && !errors.Is(err, fs.ErrExist) { // a new cluster has had it made again
			return err
		}
	}
	clear(s.lost)
	return nil
}

// MovedBases returns the flags that tell an export where the imported bases are.
func (s *Sources) MovedBases() (flags string) {
	files, _ := os.ReadDir(s.Rig.Path(BasesDir)) // there may be none
	for _, f := range files {
		flags += " --base " + s.Rig.Path(BasesDir, f.Name())
	}
	return flags
}
