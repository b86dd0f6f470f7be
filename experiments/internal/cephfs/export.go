package cephfs

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

const (
	// export is the directory that clients mount.
	export = "/export"
	// admin is the name of the client that sets the quota, and of its mount point.
	admin = "admin"
)

func (fs *FS) createExport(ctx context.Context) error {
	c := &Client{fs: fs, id: admin, pid: fs.anchor, from: "/", dir: fs.path(admin)}
	if err := c.mount(ctx); err != nil {
		return err
	}
	return os.Mkdir(fs.exportPath(), 0o700)
}

// exportPath leads to the export through the administrator's client.
func (fs *FS) exportPath() string {
	return filepath.Join("/proc", fs.anchor, "root", fs.path(admin), export)
}

// SetQuota limits the bytes in the export; 0: no limit. Clients enforce it, and they learn some seconds late how much
// is used.
func (fs *FS) SetQuota(bytes int64) error {
	err := unix.Setxattr(fs.exportPath(), "ceph.quota.max_bytes", strconv.AppendInt(nil, bytes, 10), 0)
	return os.NewSyscallError("set the quota", err)
}

// Used returns the bytes of all files below a directory of the export, such as ".".
func (fs *FS) Used(dir string) (bytes int64, err error) {
	err = filepath.Walk(filepath.Join(fs.exportPath(), dir), func(_ string, info os.FileInfo, err error) error {
		if errors.Is(err, os.ErrNotExist) { // it has gone meanwhile
			return nil
		}
		if err == nil && info.Mode().IsRegular() {
			bytes += info.Size()
		}
		return err
	})
	return bytes, err
}
