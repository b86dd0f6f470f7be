package cache

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/safepath"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const elsewhere = "name another cache with FERMATA_CONTAINER_CACHE"

// Trust says how much of the path to a shared directory has to be safe from other users.
type Trust bool

const (
	// NoAncestor is for the cache of a site or a user.
	NoAncestor Trust = false
	// Ancestors is for that of a lab: whoever can replace its directory has its keys and settings, too.
	Ancestors Trust = true
)

// Open returns the directory of this process's user in a shared one, and creates it if need be.
func Open(shared string, trust Trust) (Cache, error) {
	if err := checkShared(shared, trust); err != nil {
		return "", err
	}
	dir := ownIn(shared)
	err := checkPrivate(dir, os.Geteuid())
	if errors.Is(err, fs.ErrNotExist) { // otherwise root may have made it where nobody else can
		if err = os.Mkdir(dir, 0o700); err == nil || errors.Is(err, fs.ErrExist) {
			err = checkPrivate(dir, os.Geteuid())
		} else if errors.Is(err, fs.ErrPermission) {
			err = cannotMake(dir)
		}
	}
	if err != nil {
		return "", err
	}
	return Cache(dir), nil
}

// Holding opens the cache that has, or has had, the file system at a path. It also makes the shared directory again.
// Checkpoints name that path, so no other cache would do, and they verify what they find there.
func Holding(path string) (Cache, error) {
	dir := filepath.Dir(filepath.Dir(path))
	shared := filepath.Dir(dir)
	if uid, _ := strconv.Atoi(filepath.Base(dir)); uid != os.Geteuid() {
		return "", fault.WithHint(fault.New(fault.Denied, "the cache %s is that of %s", text.Shown(dir), safepath.User(uid)),
			"run the command as that user")
	}
	if err := remake(shared); err != nil {
		return "", err
	}
	return Open(shared, Ancestors)
}

// remake makes a missing directory only below one of this user's, because that of a site has to be root's. Root makes
// no more than one, and none in an empty directory, because a file system may not be mounted there.
func remake(dir string) error {
	if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	parent, mode := filepath.Dir(dir), 0o777|fs.ModeSticky
	if os.Geteuid() != 0 {
		if err := remake(parent); err != nil {
			return err
		}
		mode = 0o755
	} else if beside, _ := os.ReadDir(parent); len(beside) == 0 {
		return nil
	}
	var st unix.Stat_t
	if unix.Stat(parent, &st) != nil || int(st.Uid) != os.Geteuid() {
		return nil // Open says what to do
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return os.Chmod(dir, mode)
}

// Check says why Open would fail, and changes nothing. It tells root that about all users.
func Check(shared string, trust Trust) error {
	if err := checkShared(shared, trust); err != nil {
		return err
	}
	err := checkPrivate(ownIn(shared), os.Geteuid())
	if errors.Is(err, fs.ErrNotExist) {
		if err = nil; os.Geteuid() != 0 && unix.Access(shared, unix.W_OK) != nil { // jobs do without a root that is squashed
			err = cannotMake(ownIn(shared))
		}
	}
	if err != nil || os.Geteuid() != 0 {
		return err
	}
	entries, _ := os.ReadDir(shared) // such a root may be unable to
	for _, e := range entries {
		if uid, err := strconv.Atoi(e.Name()); err == nil && strconv.Itoa(uid) == e.Name() {
			if err := checkPrivate(filepath.Join(shared, e.Name()), uid); fault.ClassOf(err) == fault.Denied {
				return err
			}
		}
	}
	return nil
}

func ownIn(shared string) string { return filepath.Join(shared, strconv.Itoa(os.Geteuid())) }

func cannotMake(dir string) error {
	return fault.WithHint(fault.New(fault.Denied, "you may not make %s", text.Shown(dir)),
		"root can give the cache the mode 1777, or run "+makeCommand(dir, os.Geteuid())+"; or "+elsewhere)
}

func makeCommand(dir string, uid int) string {
	return text.Shown(text.Command("install", "-d", "-m", "700", "-o", strconv.Itoa(uid), dir))
}

// checkPrivate refuses what is in the place of a user's directory, unless only that user can use it.
func checkPrivate(dir string, uid int) error {
	var st unix.Stat_t
	switch err := unix.Lstat(dir, &st); {
	case err != nil:
		return fmt.Errorf("look at %s: %w", text.Shown(dir), err)
	case int(st.Uid) != uid:
		return fault.WithHint(fault.New(fault.Denied, "%s is the place for the cache of %s, but belongs to %s",
			text.Shown(dir), safepath.User(uid), safepath.User(int(st.Uid))),
			"root can move it away, and run "+makeCommand(dir, uid)+"; until then, "+elsewhere)
	case st.Mode&unix.S_IFMT != unix.S_IFDIR:
		return fault.WithHint(fault.New(fault.Denied, "%s is no directory", text.Shown(dir)), "remove it, or "+elsewhere)
	case st.Mode&0o077 != 0:
		return fault.WithHint(fault.New(fault.Denied, "%s is open to other users", text.Shown(dir)), "give it the mode 700")
	}
	return nil
}

func checkShared(shared string, trust Trust) error {
	place := safepath.Place{Dir: shared, Name: "the cache", Elsewhere: elsewhere, TrustAncestors: trust == Ancestors}
	err := place.Check()
	if fault.ClassOf(err) == fault.NotFound {
		return fault.WithHint(err, "make it with the mode 1777")
	}
	return err
}
