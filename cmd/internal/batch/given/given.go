// Package given records the variables and files that a command depends on, so that a later run can name those that
// have changed.
package given

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/cmd/internal/share"
	"fermata/cmd/internal/surroundings"
)

// Digests has an entry for each thing, by its name in a message. An empty entry is the same as none.
type Digests map[string]string

// AddVariables leaves out those of the terminal.
func (d Digests) AddVariables(variables surroundings.Variables) {
	for name, value := range variables {
		if !ofTerminal.Has(name) {
			d["$"+strings.ToValidUTF8(name, "?")] = fmt.Sprintf("%.8x", sha256.Sum256([]byte(value)))
		}
	}
}

// AddFiles adds the files that a command names, which starts in dir. Unless before is nil, it takes only those in
// before, because the others may be results. An entry has the content, and where the file is behind any links.
func (d Digests) AddFiles(command []string, dir string, binds []share.Bind, before Digests) {
	for _, path := range namedFiles(command, dir, binds) {
		if name := fmt.Sprintf("%+q", withoutOwnPID(placeOf(path))); before == nil || before[name] != "" {
			if isVolatile(path) || before[name] == volatile && isGone(path) {
				d[name] = volatile
			} else if digest := digestOfFile(path); digest != "" {
				d[name] = fmt.Sprintf("%s %.8x", digest, sha256.Sum256([]byte(Resolved(path))))
			}
		}
	}
}

// volatile is the entry of a path whose content is not compared.
const volatile = "output"

func isGone(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, os.ErrNotExist)
}

// Changed returns the names of the entries that differ from those of before. A name may occur twice.
func (d Digests) Changed(before Digests) []string {
	names := slices.Concat(slices.Collect(maps.Keys(before)), slices.Collect(maps.Keys(d)))
	return slices.DeleteFunc(names, func(name string) bool { return before[name] == d[name] })
}

// ofTerminal are the variables that differ between two terminals or logins.
var ofTerminal = surroundings.Names{
	"TERM", "TERM_PROGRAM*", "TERM_SESSION_ID", "TERMINFO*", "TERMCAP", "TERMINAL", "TERMINAL_EMULATOR", "TERMINATOR_*",
	"COLORTERM", "COLORFGBG", "LS_COLORS", "COLUMNS", "LINES", "WINDOW", "WINDOWID", "WINDOWPATH", "STY", "TMUX*",
	"ZELLIJ*", "SSH_*", "XDG_*", "DBUS_*", "GNOME_*", "GIO_*", "KDE_FULL_SESSION", "KDE_SESSION_*",
	"KDE_APPLICATIONS_AS_SCOPE", "KONSOLE_*", "KITTY_*", "WEZTERM_*", "ALACRITTY_*", "VSCODE_*", "VTE_VERSION",
	"SESSION_MANAGER", "SHELL_SESSION_ID", "SYSTEMD_EXEC_PID", "INVOCATION_ID", "JOURNAL_STREAM", "MANAGERPID*",
	"MEMORY_PRESSURE_*", "GPG_*", "WAYLAND_DISPLAY", "ICEAUTHORITY", "DESKTOP_STARTUP_ID", "MOTD_SHOWN", "SUDO_*",
	"WT_SESSION", "WT_PROFILE_ID", "WSL_INTEROP", "STARSHIP_SESSION_KEY", "ATUIN_*", "MAIL",
}

// maxDigested bounds the files that are read. Larger ones go by their size and time.
const maxDigested = 16 << 20

func digestOfFile(path string) string {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return ""
	}
	if f, err := os.Open(path); err == nil {
		defer func() { _ = f.Close() }() // only read
		if sum := sha256.New(); info.Size() <= maxDigested {
			if _, err := io.Copy(sum, f); err == nil {
				return fmt.Sprintf("%x", sum.Sum(nil))
			}
		}
	}
	return fmt.Sprint(info.Size(), " ", info.ModTime().UnixNano())
}

// namedFiles returns the paths on this machine of the files that a command may name, and the sources of its binds.
// dir is where it starts.
func namedFiles(command []string, dir string, binds []share.Bind) (paths []string) {
	for _, name := range namesIn(command) {
		paths = append(paths, pathsOf(name, dir, binds)...)
	}
	for _, b := range binds {
		paths = append(paths, b.Source)
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// namesIn returns the words of a command, and the parts of those such as --input=FILE or a line for a shell.
func namesIn(command []string) (names []string) {
	separates := func(c rune) bool { return strings.ContainsRune(" \t\n=,;&|<>()'\"", c) }
	for _, word := range command {
		names = append(append(names, strings.FieldsFunc(word, separates)...), word)
	}
	return names
}

// pathsOf returns what a name in the guests stands for on this machine, in each bind that it lies in. Behind a link,
// ".." leads a shell's cd back to the link, and the kernel to the parent of the target. The kernel's path comes last.
func pathsOf(name, dir string, binds []share.Bind) []string {
	if !filepath.IsAbs(name) {
		name = dir + "/" + name
	}
	paths := sourcesOf(name, binds)
	if up := strings.Index(name+"/", "/../"); up > 0 {
		for _, source := range sourcesOf(name[:up], binds) {
			parent, last := filepath.Split(source + name[up:])
			parent, err := filepath.EvalSymlinks(parent)
			if path := filepath.Join(parent, last); err == nil && isBound(path, binds) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

// isBound reports whether the guests can see a path on this machine that has no links.
func isBound(path string, binds []share.Bind) bool {
	return slices.ContainsFunc(binds, func(b share.Bind) bool {
		_, inside := share.Below(Resolved(b.Source), path)
		return inside
	})
}

// sourcesOf is like pathsOf for an absolute name, and takes ".." as text.
func sourcesOf(name string, binds []share.Bind) (paths []string) {
	for _, b := range binds {
		if below, inside := share.Below(b.At, filepath.Clean(name)); inside {
			paths = append(paths, filepath.Join(b.Source, below))
		}
	}
	return paths
}
