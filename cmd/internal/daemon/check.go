package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/cmd/internal/doctor/storage"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/imageio/repository"
	"fermata/internal/account"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

const (
	// answerBudget limits the wait for another machine or a name server.
	answerBudget = 5 * time.Second
	// repositoryBudget limits the wait for the repository's file system and its key command.
	repositoryBudget = 30 * time.Second
)

// checkable adds the flag --check to the command of a daemon.
func checkable(env *app.Env, c *cobra.Command, check func(context.Context, string) []doctor.Check) *cobra.Command {
	var wanted bool
	var format render.Format
	c.Flags().BoolVar(&wanted, "check", false, "only check the configuration")
	verb.Format(c, &format)
	c.Flag("output").Usage = "`FORMAT` of --check: table, json, yaml"
	c.Long += `

With --check, read the configuration as a start would, and list everything that
cannot work on this machine. This changes nothing, and works while the daemon
runs. If a check is marked fail!, the exit status is 2 (invalid). With the file
of a lab, it enters that daemon's network, so the lab must be running.

A start makes these checks, too, without waiting for them. It logs a warning
for each problem that does not end the daemon. The repository and the tier are
checked as soon as the repository can be opened.`
	c.Example += "\n  fermata " + c.Name() + " --check"
	start := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if !wanted && c.Flags().Changed("output") {
			return app.Usagef("--output needs --check; for a log in JSON, use --log-json")
		}
		if !wanted {
			return start(c, args)
		}
		path := c.Flag("config").Value.String()
		report := doctor.NewReport(check(c.Context(), path))
		if err := c.Context().Err(); err != nil {
			return app.Cause(c.Context(), err)
		}
		if err := render.Write(env.Stdout, format, report); err != nil || report.OK {
			return err
		}
		return fault.New(fault.Invalid, "%s: the %s cannot work until these checks pass: %s",
			path, c.Name(), strings.Join(report.Failed(), ", "))
	}
	return c
}

// checks collects the outcomes of the checks of one daemon.
type checks []doctor.Check

// warning is a problem with which the daemon still works.
type warning struct{ error }

func (w warning) Unwrap() error { return w.error }

// problem returns an error with a remedy.
func problem(remedy, format string, args ...any) error {
	return fault.WithHint(fmt.Errorf(format, args...), remedy)
}

// add records the outcome of a check: what it has found, or else its problems, some of which may be nil.
func (c *checks) add(name, found string, problems ...error) {
	check := doctor.Check{Name: name, Status: doctor.OK, Required: true, Found: found}
	var said, remedies []string
	for _, err := range problems {
		if err == nil {
			continue
		}
		if _, mild := errors.AsType[warning](err); !mild {
			check.Status = doctor.Fail
		} else if check.Status == doctor.OK {
			check.Status = doctor.Warn
		}
		message, isHinted := strings.CutSuffix(text.OneLine(err), "; "+fault.HintOf(err))
		if isHinted && !slices.Contains(remedies, fault.HintOf(err)) {
			remedies = append(remedies, fault.HintOf(err))
		}
		said = append(said, message)
	}
	if len(said) > 0 {
		check.Found, check.Remedy = strings.Join(said, "; "), strings.Join(remedies, "; ")
	}
	*c = append(*c, check)
}

// withoutCertificate returns the problems of a configuration, except those of its certificate, which has a
// check of its own.
func withoutCertificate(err error) (problems []error) {
	if err == nil {
		return nil
	}
	for line := range strings.Lines(err.Error()) {
		line = strings.TrimSpace(line)
		if !strings.HasPrefix(line, "certificate: ") && !strings.Contains(line, "but the certificate is for") {
			problems = append(problems, errors.New(line))
		}
	}
	return problems
}

// certificate checks the certificate of a daemon, and returns it if it can be used. An empty name stands for any.
func (c *checks) certificate(want identity.Peer, files identity.Files, plaintext bool) *identity.Identity {
	if plaintext {
		c.add("certificate", "none (plaintext)")
		return nil
	}
	name := want.Name
	if name == "" {
		name = "NAME"
	}
	id, err := daemonIdentity(want.Role, name, files)
	if err != nil {
		c.add("certificate", "", err)
		return nil
	}
	found := fmt.Sprintf("%s, expires on %s", id.Peer(), id.NotAfter().UTC().Format(time.DateOnly))
	problems := []error{private(files.Key)}
	for _, path := range []string{files.Cert, files.CA} {
		if cert, err := identity.ReadCertificate(path); err == nil && cert.Due(time.Now()) {
			problems = append(problems, warning{errors.New(cert.Warning(time.Now()))})
		}
	}
	if p := id.Peer(); p.Role != want.Role || want.Name != "" && p.Name != want.Name {
		problems = append(problems, problem(
			fmt.Sprintf("issue one with fermata certs issue --role %s --name %s", want.Role, name),
			"%s is for %s, not for %s", files.Cert, p, want))
		id = nil
	}
	c.add("certificate", found, problems...)
	return id
}

// private returns a problem if all users can read or change a key.
func private(path string) error {
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm()&0o006 == 0 {
		return err
	}
	open := problem("run chmod 600 "+text.Command(path), "%s has mode %04o, which is open to all users",
		path, info.Mode().Perm())
	for dir := path; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if info, err := os.Stat(filepath.Dir(dir)); err == nil && info.Mode().Perm()&0o001 == 0 {
			return warning{open} // only a directory keeps them out
		}
	}
	return open
}

// repository checks that a daemon can open the repository and write to it. Unless installation is empty, the
// repository must not belong to another. key is loaded unless cfg has one.
func (c *checks) repository(ctx context.Context, cfg repository.Config, key config.Key, installation string) {
	if cfg.Dir == "" {
		return // the check of the settings says so
	}
	ctx, cancel := context.WithTimeout(ctx, repositoryBudget)
	defer cancel()
	tried := make(chan error, 1)
	// If the file system hangs, the goroutine ends with the process.
	go func() { tried <- tryRepository(ctx, cfg, key, installation) }()
	select {
	case err := <-tried:
		c.add("repository", cfg.Dir, err)
	case <-ctx.Done():
		c.add("repository", "", problem("check its file system and its key command",
			"%s has not answered for %s", cfg.Dir, repositoryBudget))
	}
}

func tryRepository(ctx context.Context, cfg repository.Config, key config.Key, installation string) (err error) {
	if cfg.Key == nil {
		if cfg.Key, err = key.Load(ctx); err != nil {
			return err
		}
	}
	r, err := repository.Open(ctx, cfg)
	switch {
	case errors.Is(err, repository.ErrRecordLost):
		return recordLost(cfg.Dir)
	case errors.Is(err, repository.ErrNotRepository):
		return problem("mount its file system, or create it with fermata repo create", "%s is not a repository", cfg.Dir)
	case errors.Is(err, repository.ErrKeyMissing):
		return fault.WithHint(err, "set repository_key_file or repository_key_command")
	case err != nil:
		return squashed(cfg.Dir, err)
	}
	user, err := account.Of(cfg.Dir)
	if err == nil {
		err = user.Do(func() error { return writable(cfg.Dir) })
	}
	if err != nil {
		return squashed(cfg.Dir, err)
	}
	owner, err := r.Owner(ctx)
	if errors.Is(err, repository.ErrNotFound) {
		return nil
	}
	if err == nil && installation != "" && owner.Installation != installation {
		return problem("use another repository, or stop its coordinators and run fermata repo release",
			"%s belongs to another installation, %s", cfg.Dir, owner)
	}
	return err
}

// squashed adds a remedy to an error if a repository has refused root.
func squashed(dir string, err error) error {
	if user, _ := account.Of(dir); user != nil || os.Geteuid() != 0 || !errors.Is(err, unix.EACCES) {
		return err
	}
	return fault.WithHint(fmt.Errorf("root is squashed: %w", err), storage.AccountRemedy)
}

// writable returns a problem unless this user can write to a directory, or create it.
func writable(dir string) error {
	dir = doctor.Existing(dir)
	info, err := os.Stat(dir)
	if err == nil && !info.IsDir() {
		return fmt.Errorf("%s is not a directory", dir)
	}
	if err := unix.Faccessat(unix.AT_FDCWD, dir, unix.W_OK|unix.X_OK, unix.AT_EACCESS); err != nil {
		return fmt.Errorf("user %d cannot write to %s: %w", os.Geteuid(), dir, err)
	}
	return nil
}

// fileSystemOf describes the file system on which a directory is, or would be created. Its type is 0 if unknown.
func fileSystemOf(dir string) (st unix.Statfs_t) {
	_ = unix.Statfs(doctor.Existing(dir), &st) // writable reports the reason
	return st
}

// persistent returns the problems of a directory whose content must survive a reboot.
func persistent(dir string) []error {
	problems := []error{writable(dir)}
	switch st := fileSystemOf(dir); {
	case st.Type == unix.TMPFS_MAGIC:
		problems = append(problems, warning{problem("choose a directory on a local disk",
			"%s is on a tmpfs, so it takes memory, and a reboot loses it", dir)})
	case st.Type == unix.NFS_SUPER_MAGIC:
		problems = append(problems, warning{problem("choose a directory on a local disk", "%s is on NFS", dir)})
	case st.Blocks > 0 && st.Bfree == 0:
		problems = append(problems, problem("free some space", "the file system of %s is full", dir))
	}
	return problems
}
