package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"fermata/nodeagent/cgroup"
)

// newCgroup makes a control group for the guests of one seed, below our own. It returns "" if that is impossible.
// Namespaces do not contain control groups, so it takes removeCgroup to end it.
func newCgroup() string {
	own, err := cgroup.Own()
	if err != nil {
		return ""
	}
	dir, _ := os.MkdirTemp(own.Dir, "fermata-walk-")
	return dir
}

// removeCgroup removes a group without processes, and those below it.
func removeCgroup(top string) error {
	var dirs []string
	err := filepath.WalkDir(top, func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.IsDir() {
			dirs = append(dirs, path)
		}
		return err
	})
	for _, dir := range slices.Backward(dirs) {
		err = errors.Join(err, os.Remove(dir))
	}
	return err
}
