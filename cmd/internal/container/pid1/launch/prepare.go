package launch

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/mkdirs"
	"fermata/cmd/internal/surroundings"
	"fermata/protocol/thread"
)

// profile gives the commands of a job back to a login shell, whose /etc/profile sets PATH anew.
const profile = `[ -z "${` + surroundings.HostFile + `-}" ] || PATH=` + plan.JobCommands + ":" + plan.Commands +
	":$PATH:" + plan.Tools + "\n"

// Prepare makes this guest ready for the surroundings on its standard input. It needs root, and can be repeated after
// any interruption.
func Prepare([]string) error {
	encoded, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	s, err := surroundings.Decode(encoded)
	if err != nil {
		return err
	}
	unix.Umask(0o022)
	if err := writePublic(plan.Profile, []byte(profile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := linkCommands(); err != nil {
		return err
	}
	u := s.User
	if u == nil {
		return nil
	}
	// The owner of the keys stays the image's user.
	if err := errors.Join(addUser(*u), os.Chown(plan.Keys, -1, int(u.Group.GID)), os.Chmod(plan.Keys, 0o440)); err != nil {
		return err
	}
	env := surroundings.Variables{}
	maps.Copy(env, s.Inherited)
	maps.Copy(env, s.Overriding)
	for name, value := range s.Evaluated {
		if env[name] = value; isExpanded(value) { // Main makes it
			delete(env, name)
		}
	}
	for _, dir := range append(env.TemporaryDirs(), string(u.Home)) {
		// A directory of the site may refuse. Then the user lacks it on the node, too.
		if err := makeFor(*u, dir); err != nil && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, unix.EROFS) {
			return err
		}
	}
	return nil
}

// linkCommands puts the commands of a job where nodes have them, for scripts that set PATH anew or name /usr/bin/srun.
func linkCommands() error {
	var root, dir unix.Stat_t
	if unix.Stat("/", &root) != nil || unix.Stat("/usr/bin", &dir) != nil || dir.Dev != root.Dev {
		return nil // the image has none, or it is the site's
	}
	commands, _ := os.ReadDir(plan.JobCommands) // the guest of an earlier release has none
	for _, c := range commands {
		err := os.Symlink(filepath.Join(plan.JobCommands, c.Name()), filepath.Join("/usr/bin", c.Name()))
		if err != nil && !errors.Is(err, fs.ErrExist) && !errors.Is(err, unix.EROFS) {
			return err
		}
	}
	return nil
}

// makeFor makes a directory unless something has its name. It has its owner from the start, so that no interruption
// leaves one of root's.
func makeFor(u surroundings.User, dir string) error {
	dir = filepath.Clean(dir)
	if _, err := os.Lstat(dir); !filepath.IsAbs(dir) || !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := mkdirs.All(filepath.Dir(dir)); err != nil {
		return err
	}
	// The thread keeps root's right to write anywhere, and then ends; see capabilities(7).
	err := thread.Throwaway(func() error {
		const noSetUIDFixup = 1 << 2 // SECBIT_NO_SETUID_FIXUP
		err := errors.Join(unix.Prctl(unix.PR_SET_SECUREBITS, noSetUIDFixup, 0, 0, 0),
			unix.Setfsgid(int(u.Group.GID)), unix.Setfsuid(int(u.UID)))
		if err == nil {
			err = os.Mkdir(dir, 0o700)
		}
		return err
	})
	if !errors.Is(err, fs.ErrExist) { // other guests may share it
		return err
	}
	return nil
}

// addUser replaces the entries that have the names or numbers of the user and the groups.
func addUser(u surroundings.User) error {
	shell := string(u.Shell)
	if !process.IsProgram(shell) {
		shell = "/bin/sh"
	}
	user := []string{
		string(u.Name), "x", fmt.Sprint(u.UID), fmt.Sprint(u.Group.GID), string(u.About), string(u.Home), shell,
	}
	var groups [][]string
	for _, g := range append([]surroundings.Group{u.Group}, u.Groups...) {
		entry := []string{string(g.Name), "x", fmt.Sprint(g.GID), string(u.Name)}
		if g.Name != "" && !slices.ContainsFunc(groups, func(e []string) bool { return clash(e, entry) }) {
			groups = append(groups, entry)
		}
	}
	if u.UID == 0 { // the job's own logins must keep their home
		root, err := process.Lookup(os.DirFS("/"), "0")
		if err != nil {
			return err
		}
		if user[5] = "/root"; root.Name != "" {
			return replaceEntries("/etc/group", groups)
		}
	}
	return errors.Join(replaceEntries("/etc/passwd", [][]string{user}), replaceEntries("/etc/group", groups))
}

func clash(a, b []string) bool { return len(a) > 2 && (a[0] == b[0] || a[2] == b[2]) }

func replaceEntries(path string, entries [][]string) error {
	old, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	var all strings.Builder
	for line := range strings.Lines(string(old)) {
		line = strings.TrimSuffix(line, "\n")
		if !slices.ContainsFunc(entries, func(e []string) bool { return clash(strings.Split(line, ":"), e) }) {
			all.WriteString(line + "\n")
		}
	}
	for _, e := range entries {
		if slices.ContainsFunc(e, func(field string) bool { return strings.ContainsAny(field, ":\n") }) {
			return fmt.Errorf("%s cannot hold the entry %q", path, e)
		}
		all.WriteString(strings.Join(e, ":") + "\n")
	}
	return writePublic(path, []byte(all.String()))
}
