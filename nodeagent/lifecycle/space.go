package lifecycle

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/internal/ram"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

// space compares what the new guests of a cluster write during their creation with the room on this
// node's file systems. It counts only bytes that are certain to take space, so it never refuses
// guests that would fit.
//
// Concurrency: several goroutines may call addObject at once.
type space struct {
	state  *fileSystem // holds overlays and boot files
	memory *fileSystem // holds memory files; may be the same as state
	guests []string    // names of the guests whose files go there
}

// fileSystem is the account of one file system. Sizes are in bytes.
type fileSystem struct {
	dir    string
	device uint64
	huge   bool   // hugetlbfs, where QEMU reserves all pages of a file when it maps the file
	free   uint64 // math.MaxInt64 if there is no known limit
	freed  uint64 // taken by the cluster's present guests
	needed atomic.Int64
}

// spaceFor measures the room that there is once the present guests of a cluster are gone.
func (k *Keeper) spaceFor(cluster string) (_ *space, err error) {
	s := &space{}
	if s.state, err = measure(k.Host.GuestsDir()); err != nil {
		return nil, err
	}
	if k.AnonymousRAM {
		s.memory = &fileSystem{free: math.MaxInt64} // memory takes no space in files
	} else if s.memory, err = measure(k.Host.MemoryDir); err != nil {
		return nil, err
	}
	if s.memory.device == s.state.device {
		s.memory = s.state
	}
	c := k.Host.Cluster(cluster)
	if c == nil {
		return s, nil
	}
	// The files are measured after the free space, so that data that guests write meanwhile does not
	// count against them.
	for _, g := range c.All() {
		name := g.Spec.Name
		if err := errors.Join(s.state.addFreed(k.Host.Dir(cluster, name)), s.memory.addFreed(k.Host.MemoryPath(cluster, name))); err != nil {
			return nil, fmt.Errorf("measure files of guest %s: %w", name, err)
		}
	}
	return s, nil
}

// measure returns the account of the file system that holds dir.
func measure(dir string) (_ *fileSystem, err error) {
	var file unix.Stat_t
	var st unix.Statfs_t
	if err = unix.Stat(dir, &file); err == nil {
		err = unix.Statfs(dir, &st)
	}
	if err != nil {
		return nil, fmt.Errorf("measure free space in %s: %w", dir, err)
	}
	f := &fileSystem{dir: dir, device: file.Dev, huge: st.Type == unix.HUGETLBFS_MAGIC}
	switch st.Type {
	case unix.TMPFS_MAGIC, unix.HUGETLBFS_MAGIC:
		f.free, err = qemu.FreeRAM(st)
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC:
		blocks := st.Bavail
		if os.Geteuid() == 0 {
			blocks = st.Bfree // root may use the reserved blocks (statfs(2))
		}
		f.free = blocks * uint64(st.Bsize)
	default: // it may compress data, as Btrfs and ZFS do, and then holds more than it reports
		f.free = math.MaxInt64
	}
	return f, err
}

// addFreed counts the files below dir as freed.
func (f *fileSystem) addFreed(dir string) error {
	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err == nil {
			err = unix.Lstat(path, &st)
		}
		switch {
		case errors.Is(err, fs.ErrNotExist): // the guest has ended meanwhile, or was adopted
		case err != nil:
			return err
		case st.Nlink > 1 && ram.IsShared(filepath.Base(path)): // other branches keep it
		case f.huge:
			f.freed += uint64(st.Size)
		default:
			f.freed += uint64(st.Blocks) * 512 // the unit of st_blocks (inode(7))
		}
		return nil
	})
}

// addGuest adds a guest that the agent will launch.
func (s *space) addGuest(spec *api.GuestSpec) {
	s.guests = append(s.guests, spec.Name)
	if s.memory.huge {
		s.memory.needed.Add(int64(spec.MemoryBytes))
	}
}

// addObject counts the bytes that a restore writes for an object of a guest's image.
func (s *space) addObject(guest, kind string, bytes int64) {
	switch {
	case !slices.Contains(s.guests, guest): // the owner of an adopted guest provides its files
	case kind == storage.KindBootFile, kind == storage.KindDisk, kind == storage.KindDiskData, kind == storage.KindDiskBase:
		s.state.needed.Add(bytes)
	case kind == storage.KindMemory && !s.memory.huge:
		s.memory.needed.Add(bytes)
	}
}

// check returns an error if the counted bytes do not fit.
func (s *space) check(node string) error {
	for _, f := range []*fileSystem{s.state, s.memory} {
		if needed, room := uint64(f.needed.Load()), f.free+f.freed; needed > room {
			return fault.New(fault.NoSpace, "the guests need at least %d MiB on the file system of %s, but node %s has %d MiB free for them; free some space there",
				(needed+1<<20-1)>>20, f.dir, node, room>>20)
		}
	}
	return nil
}
