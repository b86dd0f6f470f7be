// Package rootless has what an ordinary user needs to run Fermata's daemons on machines that others use, too: a private
// directory that lasts, directories of one node that do not, and ports.
package rootless

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/safepath"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

// EnvHome is the variable that names a user's Home.
const EnvHome = "FERMATA_PRIVATE_DIR"

// Home is the absolute path of a user's private directory. It holds checkpoints, authorities and converted images.
type Home string

// FindHome returns the directory that the user has chosen, with a flag or else with EnvHome. The default is .fermata in
// $SCRATCH, if that is a safe place on a shared file system, and otherwise in $HOME. It changes nothing.
func FindHome(chosen string, getenv func(string) string) (Home, error) {
	const name = ".fermata"
	if chosen = cmp.Or(chosen, getenv(EnvHome)); chosen != "" {
		dir, err := typed.Abs(chosen)
		return Home(dir), fault.Wrap(fault.Invalid, err, "the private directory")
	}
	if dir := getenv("SCRATCH"); filepath.IsAbs(dir) && kindOf(dir) == shared &&
		placeOf(dir).Check() == nil && unix.Access(dir, unix.W_OK) == nil {
		return Home(filepath.Join(dir, name)), nil
	}
	if dir := getenv("HOME"); filepath.IsAbs(dir) {
		return Home(filepath.Join(dir, name)), nil
	}
	return "", fault.WithHint(fault.New(fault.Invalid, "$HOME is not set, so there is no place for checkpoints"),
		"name a directory with "+EnvHome)
}

func placeOf(dir string) safepath.Place {
	return safepath.Place{Dir: dir, Name: "the private directory", Elsewhere: "name another with " + EnvHome}
}

// Make creates the directory and its Cache, unless they exist. It refuses one that another user could replace or
// change. Others may be allowed to list it, because all that Fermata puts there is closed to them.
func (h Home) Make() error {
	dir := string(h)
	if err := placeOf(dir).Check(); fault.ClassOf(err) == fault.Denied { // before anything is made there
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fault.WithHint(fault.Wrap(fault.Denied, err, "make the private directory"), placeOf(dir).Elsewhere)
	}
	if err := placeOf(dir).Check(); err != nil {
		return err
	}
	_, err := h.Sub(cacheDir)
	return err
}

const cacheDir = "containers"

// Cache returns the directory for converted images.
func (h Home) Cache() string { return filepath.Join(string(h), cacheDir) }

// Sub returns a directory below h that only this user can enter, and creates it if need be. Call Make first.
func (h Home) Sub(name string) (string, error) {
	dir := filepath.Join(string(h), name)
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", fault.WithHint(fault.Wrap(fault.Denied, err, "use the private directory"), placeOf(dir).Elsewhere)
	}
	return dir, checkSub(dir)
}

// Check refuses what Make and Sub would, but changes nothing.
func (h Home) Check(name string) error {
	if err := placeOf(string(h)).Check(); err != nil {
		return err
	}
	return checkSub(filepath.Join(string(h), name))
}

func checkSub(dir string) error {
	var st unix.Stat_t
	if err := unix.Lstat(dir, &st); err != nil {
		return &fs.PathError{Op: "look at", Path: dir, Err: err}
	} else if !isPrivate(st) {
		return fault.WithHint(fault.New(fault.Denied, "%s must be a directory of yours with the mode 700",
			text.Shown(dir)), "correct that, or "+placeOf(dir).Elsewhere)
	}
	return nil
}

func isPrivate(st unix.Stat_t) bool {
	return st.Mode&unix.S_IFMT == unix.S_IFDIR && int(st.Uid) == os.Geteuid() && st.Mode&0o077 == 0
}
