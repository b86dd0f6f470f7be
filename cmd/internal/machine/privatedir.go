package machine

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container"
	"fermata/cmd/internal/doctor"
	"fermata/cmd/internal/doctor/storage"
	"fermata/cmd/internal/rootless"
	"fermata/cmd/internal/safepath"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const otherHome = "name another directory with --private-dir or " + rootless.EnvHome

// privateChecks checks an ordinary user's private directory, which need not exist. chosen may be empty.
func privateChecks(ctx context.Context, chosen string, getenv func(string) string) []doctor.Check {
	home, err := rootless.FindHome(chosen, getenv)
	if err != nil {
		return []doctor.Check{checkOf("private-dir", "", err)}
	}
	dir := string(home)
	mount := storage.Check(ctx, storage.Config{Dir: dir})
	if len(mount) == 1 { // it does not answer
		return prefixed("private-dir", mount)
	}
	mount = slices.DeleteFunc(mount, func(c doctor.Check) bool { return c.Name == "locks" })
	found := text.Shown(dir) + ", which only this machine has, so it is for jobs on this node alone"
	if rootless.Shared(dir) {
		found = text.Shown(dir) + ", on a shared file system"
	}
	if err := checkHome(home); err != nil {
		return []doctor.Check{checkOf("private-dir", "", err)}
	}
	mount = append(mount, checkOf("hard-links", "work", tryHardLink(doctor.Existing(dir))))
	return append([]doctor.Check{checkOf("private-dir", found, nil)}, prefixed("private-dir", mount)...)
}

// checkHome refuses what a job would.
func checkHome(home rootless.Home) error {
	at := doctor.Existing(string(home))
	if info, err := os.Stat(at); err != nil || !info.IsDir() || unix.Access(at, unix.W_OK|unix.X_OK) != nil {
		return errors.New("you cannot make files in " + text.Shown(at))
	}
	if at != string(home) {
		return safepath.Place{Dir: at, Name: "the place of the private directory", Elsewhere: otherHome}.Check()
	}
	for _, name := range []string{filepath.Base(home.Cache()), "jobs"} {
		if err := home.Check(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// tryHardLink leaves nothing behind.
func tryHardLink(dir string) (err error) {
	f, err := os.CreateTemp(dir, ".fermata-doctor-")
	if err != nil {
		return err
	}
	link := f.Name() + ".link"
	defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name()), os.RemoveAll(link)) }()
	if err := os.Link(f.Name(), link); err != nil {
		return err
	}
	if info, err := os.Lstat(link); err != nil || info.Mode().IsRegular() {
		return err
	}
	return errors.New("the file system makes symbolic links instead")
}

// checkOf returns a required check.
func checkOf(name, found string, err error) doctor.Check {
	if err == nil {
		return doctor.Check{Name: name, Status: doctor.OK, Required: true, Found: found}
	}
	c := doctor.Check{Name: name, Status: doctor.Fail, Required: true, Remedy: fault.HintOf(err)}
	if c.Found = strings.TrimSuffix(text.OneLine(err), "; "+c.Remedy); c.Remedy == "" {
		c.Remedy = otherHome
	}
	return c
}

// ownContainerCheck is containerCheck for a user who keeps converted images in the private directory.
func ownContainerCheck(ctx context.Context, dir string, getenv func(string) string) doctor.Check {
	found, err := container.CheckParts(ctx, dir, getenv)
	c := checkOf("containers", found, err)
	if c.Required = false; err != nil {
		c.Status, c.Remedy = doctor.Warn, "use the bundle, which has all that containers need"
		if hint := fault.HintOf(err); hint != "" {
			c.Remedy += "; or " + hint
		}
	}
	return c
}
