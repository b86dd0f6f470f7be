package rig

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Volume is a directory of a host that is a file system of its own.
type Volume string

// The volumes. All hosts share the repository.
const (
	Repository Volume = "repository"
	State      Volume = "state"
	Memory     Volume = "memory"
	Tier       Volume = "tier"
	Spill      Volume = "/var/tmp" // of the machine, because it must be on a disk; only for Hide
)

const roomy = "size=4g"

// Dir returns the directory of a volume.
func (h *Host) Dir(v Volume) string {
	if v == Spill {
		return string(v)
	}
	if v == Repository {
		return h.rig.Path(string(v))
	}
	return h.rig.Path(h.Name, string(v))
}

func (r *Rig) mount() error {
	if err := mountTmpfs(r.Path(), ""); err != nil {
		return err
	}
	err := mountTmpfs(r.Head.Dir(Repository), "")
	if disk := filepath.Join(r.cfg.Dir, string(Repository)); r.cfg.OnDisk && err == nil {
		err = errors.Join(os.Mkdir(disk, 0o700), unix.Mount(disk, r.Head.Dir(Repository), "", unix.MS_BIND, ""))
	}
	for i, n := range r.Nodes {
		pages := ""
		if r.cfg.Nodes[i].HugePages {
			pages = ",huge=always"
		}
		err = errors.Join(err, mountTmpfs(n.Dir(State), ""), mountTmpfs(n.Dir(Tier), ""), mountTmpfs(n.Dir(Memory), pages))
	}
	return err
}

func mountTmpfs(dir, options string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	return os.NewSyscallError("mount "+dir, unix.Mount("tmpfs", dir, "tmpfs", 0, roomy+",mode=700"+options))
}

// Fill shrinks a volume until it has only so many pages free, and at least one in all. CephFS gets a quota instead.
func (h *Host) Fill(v Volume, free uint64) (Undo, error) {
	if v == Repository && h.Ceph != nil {
		return h.rig.fillCeph(int64(free) * int64(os.Getpagesize()))
	}
	resize := func(size string) error {
		return os.NewSyscallError("resize "+h.Dir(v), unix.Mount("", h.Dir(v), "", unix.MS_REMOUNT, size))
	}
	for attempt := 0; ; attempt++ {
		var st unix.Statfs_t
		if err := unix.Statfs(h.Dir(v), &st); err != nil {
			return nil, err
		}
		err := resize(fmt.Sprint("nr_blocks=", max(st.Blocks-st.Bfree+free, 1)))
		if !errors.Is(err, unix.EINVAL) || attempt == 1000 { // EINVAL: it has grown meanwhile
			return func() error { return resize(roomy) }, err
		}
	}
}

// Hide leaves this host an empty, read-only directory in the place of a volume. Open files stay usable.
func (h *Host) Hide(ctx context.Context, v Volume) (Undo, error) {
	show := func() error { return run(h.command(ctx, "umount", "-n", "--lazy", h.Dir(v))) }
	return show, run(h.command(ctx, "mount", "-n", "-t", "tmpfs", "-o", "ro,mode=700", "absent", h.Dir(v)))
}

// Wipe removes all that a volume holds.
func (h *Host) Wipe(v Volume) error {
	entries, err := os.ReadDir(h.Dir(v))
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(h.Dir(v), e.Name())))
	}
	return err
}

// Files returns the files on a volume that are not empty.
func (h *Host) Files(v Volume) (paths []string) {
	_ = filepath.Walk(h.Dir(v), func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() && info.Size() > 0 { // after an error, the file has gone
			paths = append(paths, path)
		}
		return nil
	})
	return paths
}

// FilesOf returns the files of the clusters with a prefix, apart from hot sets, of which a node keeps the latest.
func (h *Host) FilesOf(prefix string, volumes ...Volume) (files []string) {
	for _, v := range volumes {
		files = append(files, h.Files(v)...)
	}
	return slices.DeleteFunc(files, func(f string) bool {
		return !strings.Contains(f, prefix) || strings.Contains(f, "/touched/")
	})
}

// StoredFileWith returns a file of the repository or of a tier that contains these bytes, or "".
func (r *Rig) StoredFileWith(wanted []byte) (string, error) {
	files := r.Head.Files(Repository)
	for _, n := range r.Nodes {
		files = append(files, n.Files(Tier)...)
	}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return "", err
		}
		if bytes.Contains(data, wanted) {
			return file, nil
		}
	}
	return "", nil
}
