package storage

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
)

// coherent has the file systems on which a node sees at once what another has renamed or removed: local ones, and
// those whose servers revoke what clients have cached. See FORMAT.md, "What the format does not protect from".
var coherent = []string{
	"btrfs", "ext2", "ext3", "ext4", "overlay", "tmpfs", "xfs", "zfs",
	"beegfs", "ceph", "fuse.ceph-fuse", "gpfs", "lustre",
}

// isCoherent reports whether a directory is known to be on such a file system.
func isCoherent(dir string) bool {
	dir, err := filepath.Abs(dir)
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	if err != nil {
		return false
	}
	mounts, _ := mountinfo.GetMounts(nil) // then nothing is known
	return slices.Contains(coherent, typeAt(dir, mounts))
}

// typeAt returns the type of the file system that has a clean path. Of two mounts at one place, the later is on top.
func typeAt(path string, mounts []*mountinfo.Info) (name string) {
	longest := 0
	for _, m := range mounts {
		if at := strings.TrimSuffix(m.Mountpoint, "/") + "/"; strings.HasPrefix(path+"/", at) && len(at) >= longest {
			name, longest = m.FSType, len(at)
		}
	}
	return name
}

// Vouch returns what a node may send as NodeImage.witnesses: those of its Writer, or none if its checks of packs may
// have been answered from a stale cache.
func (r *Repository) Vouch(witnesses []string) []string {
	if !r.coherent.Load() {
		return nil
	}
	return witnesses
}
