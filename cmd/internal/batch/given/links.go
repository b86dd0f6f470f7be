package given

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"fermata/cmd/internal/share"
)

// All that is noted of a directory is where its name leads, which changes in a loop with "ln -sfn case$i current".

// AddBinds adds where the binds lead. It leaves out that of the current directory, whose name decides if it needs one.
func (d Digests) AddBinds(binds []share.Bind, current string) {
	var sources []string
	for _, b := range binds {
		if b.At != current || b.Source != current {
			sources = append(sources, Resolved(b.Source))
		}
	}
	d["the binds"] = fmt.Sprintf("%+q", sources)
}

// AddDirectories is like AddFiles, for dir and the directories that a command names. One that is gone has not changed.
func (d Digests) AddDirectories(command []string, dir string, binds []share.Bind, before Digests) {
	for _, word := range slices.Concat(namesIn(command), []string{"."}) {
		name := fmt.Sprintf("the directory %+q", word)
		if was := before[name]; was != "" {
			d[name] = was
		} else if before != nil {
			continue
		}
		for _, path := range pathsOf(word, dir, binds) {
			if info, err := os.Stat(path); err == nil && info.IsDir() {
				d[name] = fmt.Sprintf("%+q", Resolved(path))
			}
		}
	}
}

// Resolved returns a path without its symbolic links, or as it is if it leads nowhere.
func Resolved(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	return path
}
