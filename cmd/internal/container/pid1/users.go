package pid1

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/environ"
	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/mkdirs"
	"fermata/cmd/internal/share"
)

// users knows who programs run as, and in which surroundings.
type users struct {
	own       process.Identity // the image's, with the environment, and the image's directory if it has one
	loginHome string           // of that user's logins, where a job keeps its state
}

func (u users) ofProgram() process.Identity {
	id := u.own
	id.Dir = cmp.Or(id.Dir, "/")
	return id
}

// ofLogin returns the identity for the name of a login.
func (u users) ofLogin(name string) (id process.Identity, err error) {
	id = u.own
	if id.Home = u.loginHome; name != plan.Login && (name != "root" || id.UID != 0) {
		if id, err = process.Lookup(os.DirFS("/"), name); err != nil {
			return id, err
		}
		id.Env, id.Dir, id.Umask = u.own.Env, u.own.Dir, u.own.Umask
		if !isDirectory(id.Home) {
			id.Home = "/"
		}
	}
	id = id.With("HOME=" + id.Home)
	if id.Getenv("APPTAINER_COMMAND") == "run" { // that was the entry point
		id = id.With("APPTAINER_COMMAND=exec")
	}
	if (id.Dir == "" || id.Dir == "/") && isDirectory(id.Home) {
		return id.In(id.Home), nil
	}
	id.Dir = cmp.Or(id.Dir, "/")
	return id, nil
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// findUsers also makes the directories and the key that the image's user needs.
func (g *guest) findUsers(s seed) (u users, _ error) {
	id, err := process.Lookup(os.DirFS("/"), g.User)
	if err != nil {
		return u, err
	}
	if !slices.Contains(id.Groups, id.GID) { // so that a setgid program cannot shed it (CVE-2022-36109)
		id.Groups = slices.Insert(id.Groups, 0, id.GID)
	}
	for _, name := range g.Groups {
		member, err := process.Lookup(os.DirFS("/"), ":"+name)
		if err != nil {
			return u, err
		}
		if !slices.Contains(id.Groups, member.GID) {
			id.Groups = append(id.Groups, member.GID)
		}
	}
	if id.Home == "" && id.UID == 0 && g.Environment.Apptainer { // it has the home of the host's account
		id.Home = "/root"
	}
	owns := g.Use.HasCommand()
	if err := makeFor(id, cmp.Or(g.Dir, "/"), owns); err != nil {
		return u, err
	}
	if id, err = g.withVariables(id, s.Hostname); err != nil {
		return u, err
	}
	id = id.With("PATH=" + plan.Commands + ":" + id.Getenv("PATH") + ":" + plan.Tools)
	id.Home, id.Dir = cmp.Or(id.Getenv("HOME"), "/"), g.Dir
	u = users{own: id, loginHome: id.Home}
	// A container needs no home, and /dev/null is one.
	unusable := !filepath.IsAbs(id.Home) || makeFor(id, id.Home, owns) != nil || !isDirectory(id.Home)
	if g.Use == plan.Exec {
		u.loginHome = share.Base + "/home" // which no bind can hide
	} else if owns && id.Home == "/" && id.UID == 0 {
		u.loginHome = "/root"
	} else if owns && (unusable || id.Home == "/") {
		u.loginHome = "/home/" + plan.Login
	}
	if u.loginHome != id.Home {
		err = makeFor(id, u.loginHome, true)
	}
	return u, errors.Join(err, os.WriteFile(plan.Keys, s.keys.Marshal(), 0o400), os.Chown(plan.Keys, int(id.UID), -1))
}

// withVariables also stores their recipe.
func (g *guest) withVariables(id process.Identity, hostname string) (process.Identity, error) {
	r := environ.Recipe{Environment: g.Environment, Hostname: hostname, Home: cmp.Or(id.Home, "/"), Action: "exec"}
	if g.RunsEntry {
		r.Action = "run"
	}
	if err := r.Store(id.UID); err != nil {
		return id, err
	}
	if g.Use == plan.Exec { // the scripts are for the job's user, and may need the site's directories
		r.Scripts = false
	} else if r.Scripts {
		_ = makeFor(id, r.Home, false) // as below
		id.Dir = cmp.Or(g.Dir, "/")
		return environ.Apart(g.table, id, func(line string) { say("%s", line) }) // a job shows only our lines
	}
	v, err := r.Make(context.Background(), io.Discard, io.Discard)
	id.Env = v.List()
	return id, err
}

// makeFor makes a directory for a user if it is missing. If the user must write to it, it also takes one of root's.
func makeFor(id process.Identity, dir string, writes bool) error {
	var st unix.Stat_t
	err := unix.Stat(dir, &st)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := mkdirs.All(dir); err != nil {
			return err
		}
	case err != nil:
		return fmt.Errorf("look at %s: %w", dir, err)
	case !writes || dir == "/" || id.UID == 0 || st.Uid == id.UID || st.Mode&0o002 != 0:
		return nil
	}
	return os.Chown(dir, int(id.UID), int(id.GID))
}
