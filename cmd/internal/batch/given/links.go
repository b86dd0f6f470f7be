package given

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/share"
)

// Where a name leads changes in a loop with "ln -sfn case$i current". It is all that is noted of a directory.

// AddBinds adds where the binds lead. It leaves out that of the current directory, whose name decides if it needs one.
func (d Digests) AddBinds(binds []share.Bind, current string) {
	var sources []string
	for _, b := range binds {
		if b.At != current || b.Source != current {
			sources = append(sources, withoutOwnPID(Resolved(b.Source)))
		}
	}
	d["the binds"] = fmt.Sprintf("%+q", sources)
}

// AddTargets is like AddFiles, for where dir and the paths that a command names lead. One that is gone has not changed.
func (d Digests) AddTargets(command []string, dir string, binds []share.Bind, before Digests) {
	for _, name := range withParents(append(namesIn(command), ".")) {
		entry := fmt.Sprintf("the target of %+q", name)
		if name == "." {
			entry = "the working directory"
		}
		if was := before[entry]; was != "" {
			d[entry] = was
		} else if before != nil {
			continue
		}
		for _, path := range pathsOf(name, dir, binds) {
			if target := targetOf(path); target != "" {
				d[entry] = fmt.Sprintf("%+q", target)
			}
		}
	}
}

// withParents adds the directories on the way to each name, which may be a pattern or a result that does not exist yet.
func withParents(names []string) []string {
	all := slices.Clone(names)
	for _, name := range names {
		for i := 1; i < min(len(name), unix.PathMax); i++ {
			if name[i] == '/' {
				all = append(all, name[:i])
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// targetOf returns where a directory is or a link leads, even to a file that does not exist yet. Other paths have none.
func targetOf(path string) string {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		return withoutOwnPID(Resolved(path))
	}
	// One step is enough: AddFiles notices where a file is in the end, and /dev/stdout leads elsewhere in each run.
	if target := follow(path); !isDescriptor(target) {
		return withoutOwnPID(target)
	}
	return ""
}

// follow returns where a link leads in one step. Other paths lead nowhere.
func follow(path string) string {
	target, err := os.Readlink(path)
	if err != nil {
		return ""
	}
	if !filepath.IsAbs(target) {
		target = filepath.Join(Resolved(filepath.Dir(path)), target)
	}
	return placeOf(target)
}

// maxLinks is how many links the kernel follows; see path_resolution(7).
const maxLinks = 40

// isVolatile reports whether a path leads to the standard output or error of a process, or to a file that the kernel
// writes in /proc. Those change in each run. Any other descriptor may be an input.
func isVolatile(path string) bool {
	path = placeOf(path)
	for links := 0; links < maxLinks && path != ""; links++ {
		last := filepath.Base(path)
		if strings.HasPrefix(path, "/proc/") && (!isDescriptor(path) || last == "1" || last == "2") {
			return true
		}
		path = follow(path)
	}
	return false
}

// isDescriptor reports whether a result of placeOf is an open file of a process, as that for /dev/fd/1 is.
func isDescriptor(place string) bool {
	return strings.HasPrefix(place, "/proc/") && filepath.Base(filepath.Dir(place)) == "fd"
}

// withoutOwnPID returns a path by which the next run, too, knows what this one has in /proc.
func withoutOwnPID(path string) string {
	if rest, own := share.Below(Resolved("/proc/self"), path); own {
		return filepath.Join("/proc/self", rest)
	}
	return path
}

// placeOf is like Resolved, but does not follow a link at the end of the path.
func placeOf(path string) string {
	return filepath.Join(Resolved(filepath.Dir(path)), filepath.Base(path))
}

// Resolved returns a path without its symbolic links, or as it is if it leads nowhere.
func Resolved(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	return path
}
