package filler

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/imageio/vfs"
)

// outlastName is an empty file in the directory of a guest. It says that the jobs for the guest's overlays continue
// although its QEMU has ended.
const outlastName = "disks-outlast"

// Outlast keeps the jobs for the overlays of a guest that has powered off, because checkpoints still need these files.
// After a crash of the node, the jobs show that the files are incomplete.
func Outlast(guestDir string) error {
	dirs, err := submitted(guestDir)
	if err != nil || len(dirs) == 0 {
		return err
	}
	if err := os.WriteFile(filepath.Join(guestDir, outlastName), nil, 0o600); err != nil {
		return err
	}
	var errs []error
	for _, dir := range append(dirs, guestDir) {
		if err := (vfs.OS{}).SyncDir(dir); !errors.Is(err, fs.ErrNotExist) { // a complete job may just have been removed
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Outlasts reports whether Outlast may have kept jobs of a guest.
func Outlasts(guestDir string) bool {
	_, err := os.Stat(filepath.Join(guestDir, outlastName))
	return !errors.Is(err, fs.ErrNotExist)
}

// outlasts reports whether the job in dir continues without its QEMU. An unreadable job may be for an overlay.
func outlasts(dir string) bool {
	if !Outlasts(filepath.Dir(dir)) {
		return false
	}
	job, err := readJob(dir)
	return err != nil || job.Writable
}
