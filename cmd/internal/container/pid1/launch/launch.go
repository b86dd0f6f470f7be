// Package launch gives a process in a container's guest the surroundings of a job.
package launch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/environ"
	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/surroundings"
)

// notSetUp is the status if the surroundings cannot be had, as with "docker run".
const notSetUp = 125

// Main takes a file with surroundings, and becomes the command that its further arguments name. Its own variables do
// not count. It needs root only to change the user.
func Main(args []string) int {
	if len(args) < 2 {
		return fail(notSetUp, errors.New("usage: "+plan.LaunchArgument+" FILE COMMAND [ARGUMENT...]"))
	}
	s, env, err := arrive(args[0])
	if err != nil {
		return fail(notSetUp, err)
	}
	return settle(s, env, args[1:])
}

func arrive(file string) (s surroundings.Surroundings, env surroundings.Variables, _ error) {
	encoded, err := os.ReadFile(file)
	if err != nil {
		return s, nil, err
	}
	if s, err = surroundings.Decode(encoded); err != nil {
		return s, nil, err
	}
	recipe, err := environ.Load()
	if err != nil {
		return s, nil, err
	}
	if recipe.Action = "exec"; recipe.Scripts {
		recipe.App = cmp.Or(recipe.App, s.Overriding["APPTAINER_APPNAME"], s.Overriding["SINGULARITY_APPNAME"])
	}
	if s.User != nil {
		if path := s.Overriding[surroundings.HostFile]; path != "" { // it may be in root's home
			hosts, err := os.ReadFile(path)
			if err == nil {
				err = keepHosts(s.Overriding, hosts, plan.Dir)
			}
			if err != nil {
				return s, nil, err
			}
		}
		if err := turnInto(*s.User); err != nil {
			return s, nil, fmt.Errorf("become user %d: %w", s.User.UID, err)
		}
		recipe.Home = string(s.User.Home)
	}
	dir, err := changeDir(s)
	if err != nil {
		return s, nil, err
	}
	if s.Umask != nil { // before the scripts of a SIF, which may change it
		unix.Umask(int(*s.Umask))
		s.Umask = nil
	}
	if err := os.Setenv("PWD", dir); err != nil { // for os.Getwd
		return s, nil, err
	}
	image, err := recipe.Make(context.Background(), os.Stderr, os.Stderr) // "export -f" prints its function
	if err != nil {
		return s, nil, err
	}
	image["PWD"] = dir
	env, err = environment(s, image)
	return s, env, err
}

// turnInto also hands over those standard streams that the user could not open again as /dev/stdout and the like.
func turnInto(u surroundings.User) error {
	for fd, needed := range []uint32{unix.S_IROTH, unix.S_IWOTH, unix.S_IWOTH} {
		var st unix.Stat_t
		if unix.Fstat(fd, &st) == nil && st.Uid != u.UID && st.Mode&needed == 0 {
			if err := unix.Fchown(fd, int(u.UID), -1); err != nil {
				return fmt.Errorf("hand over stream %d: %w", fd, err)
			}
		}
	}
	var groups []int
	for _, g := range u.Groups {
		groups = append(groups, int(g.GID))
	}
	if err := errors.Join(syscall.Setgroups(groups), syscall.Setgid(int(u.Group.GID))); err != nil {
		return err
	}
	return syscall.Setuid(int(u.UID))
}

// changeDir returns the value for PWD, with which a shell keeps the links in the name.
func changeDir(s surroundings.Surroundings) (string, error) {
	switch {
	case s.Dir != "":
		if err := os.Chdir(string(s.Dir)); err != nil {
			return "", fmt.Errorf("enter the working directory: %w", err)
		}
		return string(s.Dir), nil
	case s.User != nil && os.Chdir(string(s.User.Home)) == nil:
		return string(s.User.Home), nil
	}
	return os.Getwd()
}

// settle takes the last steps, and returns only if one fails.
func settle(s surroundings.Surroundings, env surroundings.Variables, command []string) int {
	for _, dir := range env.TemporaryDirs() {
		_ = os.MkdirAll(dir, 0o700) // few programs need it, and those say so
	}
	if s.Umask != nil {
		unix.Umask(int(*s.Umask))
	}
	// A shell ignores this in the background, and its children inherit that. They do not inherit a handler.
	signal.Notify(make(chan os.Signal, 1), unix.SIGINT)
	list := env.List()
	for _, l := range s.Limits {
		if err := l.Set(); err != nil {
			return fail(notSetUp, err)
		}
	}
	err := Become(command, list)
	return fail(process.StatusOf(err), err)
}

// Become returns only an error. Like execvp(3), it gives a file without #! to the shell.
func Become(args, env []string) error {
	if len(args) == 0 {
		return errors.New("no command is given")
	}
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	path, err := process.Identity{Env: env, Dir: dir}.Find(args[0])
	if err != nil {
		return err
	}
	if err = syscall.Exec(path, args, env); errors.Is(err, syscall.ENOEXEC) {
		err = syscall.Exec("/bin/sh", append([]string{"sh", path}, args[1:]...), env)
	}
	return process.Explain(args[0], path, err)
}

func fail(status int, err error) int {
	fmt.Fprintf(os.Stderr, "%s%v\n", plan.Prefix, err)
	return status
}
