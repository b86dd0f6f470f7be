package batch

import (
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/cmd/internal/batch/order"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/results"
	"fermata/cmd/internal/share"
	"fermata/cmd/internal/surroundings"
	"fermata/protocol/fault"
)

// On a workstation, people interrupt a command to change its script or a variable, and then repeat its line. To
// continue the saved command would give them the results of the old one. So a run notes what it was given.

const givenNote = "given.json"

// given has digests of the things that a command depends on, by their names in a message.
type given map[string]string

// turnGiven is the entry that names the turn of a loop.
const turnGiven = "$" + order.Variable

// ofTerminal are the variables that differ between two terminals or logins.
var ofTerminal = surroundings.Names{
	"TERM*", "COLORTERM", "COLORFGBG", "LS_COLORS", "COLUMNS", "LINES", "WINDOW*", "STY", "TMUX*", "ZELLIJ*", "SSH_*",
	"XDG_*", "DBUS_*", "GNOME_*", "GIO_*", "KDE_*", "KONSOLE_*", "KITTY_*", "WEZTERM_*", "ALACRITTY_*", "VSCODE_*",
	"VTE_VERSION", "SESSION_MANAGER", "SHELL_SESSION_ID", "SYSTEMD_EXEC_PID", "INVOCATION_ID", "JOURNAL_STREAM",
	"MANAGERPID*", "MEMORY_PRESSURE_*", "GPG_*", "WAYLAND_DISPLAY", "ICEAUTHORITY", "DESKTOP_STARTUP_ID", "MOTD_SHOWN",
	"SUDO_*", "WT_*", "WSL_INTEROP", "STARSHIP_SESSION_KEY", "ATUIN_*", "MAIL",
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

// namedFiles returns the paths on this machine of the files that a command may name, also within a word such as
// --input=FILE or a line for a shell, and the sources of its binds. dir is where it starts.
func namedFiles(command []string, dir string, binds []share.Bind) (paths []string) {
	separates := func(c rune) bool { return strings.ContainsRune(" \t\n=,;&|<>()'\"", c) }
	for _, word := range command {
		for _, name := range append(strings.FieldsFunc(word, separates), word) {
			if !filepath.IsAbs(name) {
				name = filepath.Join(dir, name)
			}
			for _, b := range binds {
				if below, inside := share.Below(b.At, filepath.Clean(name)); inside {
					paths = append(paths, filepath.Join(b.Source, below))
				}
			}
		}
	}
	for _, b := range binds {
		paths = append(paths, b.Source)
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// given returns what this run has. Of the files that its command line names, it takes those in files, or all if that is
// nil, because the others may be results.
func (r *runner) given(files given) given {
	s, g := &r.script, given{}
	for _, variables := range []surroundings.Variables{s.Surroundings.Inherited, s.Surroundings.Evaluated} {
		for name, value := range variables {
			if !ofTerminal.Has(name) {
				g["$"+strings.ToValidUTF8(name, "?")] = fmt.Sprintf("%.8x", sha256.Sum256([]byte(value)))
			}
		}
	}
	for _, path := range namedFiles(s.Command, string(s.Surroundings.Dir), s.bound) {
		if name := fmt.Sprintf("%+q", path); files == nil || files[name] != "" {
			g[name] = digestOfFile(path)
		}
	}
	if turn := r.env.Getenv(order.Variable); turn != "" { // guests do not inherit it
		g[turnGiven] = fmt.Sprintf("%+q", turn)
	}
	g["the image"] = fmt.Sprintf("%+q", r.containers.now.images())
	g["the standard input"], _ = s.Stdin.Digest() // then it differs
	maps.DeleteFunc(g, func(_, digest string) bool { return digest == "" })
	return g
}

// noteLocal is called when the guests run.
func (r *runner) noteLocal(restarted bool) {
	if !r.local || restarted {
		return
	}
	if err := jobstate.Save(r.notes, givenNote, r.given(nil)); err != nil {
		r.env.Notice("cannot note what the command was given, so a later run continues it even after a change: %v", err)
	}
}

// compareLocal refuses to continue a command that was given other things. If the user has named its key, it refuses
// only another turn of a loop, and otherwise returns what has changed.
func (r *runner) compareLocal() (changed string, err error) {
	before, err := jobstate.Load[given](r.notes, givenNote)
	if !r.local || r.script.Abandon || err != nil {
		return "", nil
	}
	now := r.given(before)
	if was, is := before[turnGiven], now[turnGiven]; was != "" && is != "" && was != is {
		return "", fault.WithHint(
			fault.New(fault.Mismatch, "the key belongs to a saved command whose %s was %s, not %s", order.Variable, was, is),
			"give each turn its own --key, skip the turns before the saved one, or add --fresh to discard it")
	}
	names := slices.Concat(slices.Collect(maps.Keys(before)), slices.Collect(maps.Keys(now)))
	names = slices.DeleteFunc(names, func(name string) bool { return before[name] == now[name] })
	if len(names) == 0 {
		return "", nil
	}
	if changed = results.Names(names); r.own.keyGiven {
		return changed, nil
	}
	return "", fault.WithHint(
		fault.New(fault.Mismatch, "this command has been saved, but these have changed since: %s", changed),
		"add --fresh to begin anew, or --key "+r.key+" to continue it as it was")
}

// mayContinue is called when saved guests run again.
func (r *runner) mayContinue() error {
	changed, err := r.compareLocal()
	if changed != "" {
		r.env.Notice("the saved command goes on with what it has read of these, which have changed since: %s", changed)
	}
	return err
}
