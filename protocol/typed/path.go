package typed

import (
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// shellForm matches what a shell would replace in a path: ~ or ~user at its start, $VAR, ${…} and $(…).
var shellForm = regexp.MustCompile(`^~[^/]*|\$[A-Za-z_][A-Za-z0-9_]*|\$\{[^}]*\}?|\$\([^)]*\)?`)

// Unexpanded returns the first part of path that a shell would replace, such as ~ or $SCRATCH. It
// returns "" if there is none, or if a file really has that name. A relative path starts at dir.
func Unexpanded(dir, path string) string {
	at := shellForm.FindStringIndex(path)
	if at == nil {
		return ""
	}
	rest, _, _ := strings.Cut(path[at[1]:], "/")
	if _, err := os.Lstat(Join(dir, path[:at[1]]+rest)); err == nil {
		return ""
	}
	return path[at[0]:at[1]]
}

// Expand replaces ~, ~user, $VAR and ${VAR} in a path, unless a file really has that name. A relative
// path starts at dir. A variable that is empty or not set is an error.
func Expand(dir, path string, getenv func(string) string) (expanded string, err error) {
	if Unexpanded(dir, path) == "" {
		return path, nil
	}
	expanded = shellForm.ReplaceAllStringFunc(path, func(part string) string {
		var value string
		switch {
		case part == "~":
			value = getenv("HOME")
		case part[0] == '~':
			if u, err := user.Lookup(part[1:]); err == nil {
				value = u.HomeDir
			}
		default:
			value = getenv(strings.Trim(part, "${}"))
		}
		if value == "" && err == nil {
			err = fmt.Errorf("%s has %s, which has no value here; write the path in full", quote(path), quote(part))
		}
		return value
	})
	return expanded, err
}

// Join returns the clean name of the file that path names for a process in the directory dir.
// filepath.Join removes "link/..", but the kernel goes to the parent of the link's target
// (path_resolution(7)). Join resolves such links, and no others.
func Join(dir, path string) string {
	if !filepath.IsAbs(path) && dir != "" {
		path = dir + "/" + path
	}
	parts := strings.Split(path, "/")
	if !slices.Contains(parts, "..") {
		return filepath.Clean(path)
	}
	result := "."
	if filepath.IsAbs(path) {
		result = "/"
	}
	for _, part := range parts {
		if part == ".." {
			result = followed(result)
		}
		result = filepath.Join(result, part)
	}
	return result
}

// followed returns the target of path if that is a symbolic link, and otherwise path.
func followed(path string) string {
	if info, err := os.Lstat(path); err == nil && info.Mode()&fs.ModeSymlink != 0 {
		if target, err := filepath.EvalSymlinks(path); err == nil {
			return target
		}
	}
	return path
}

// Abs is filepath.Abs with the rules of Join. They matter even for a path without links, because the
// name of the working directory may contain one.
func Abs(path string) (string, error) {
	if filepath.IsAbs(path) {
		return Join("", path), nil
	}
	dir, err := os.Getwd()
	return Join(dir, path), err
}

// Settled returns path in a form whose meaning filepath.Clean and filepath.Join do not change.
func Settled(path string) string {
	if resolved := Join("", path); resolved != filepath.Clean(path) {
		return resolved
	}
	return path
}
