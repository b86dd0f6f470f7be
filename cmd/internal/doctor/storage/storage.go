// Package storage checks the file system that holds a repository: its kind and mount options, its locks, and its
// quotas. It writes nothing, so what only a write would show, it takes from the mount table and the client's settings.
package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/doctor"
	"fermata/internal/account"
	"fermata/internal/quota"
	"fermata/protocol/text"
)

// answerBudget limits the wait for the file system.
const answerBudget = 10 * time.Second

// AccountRemedy is the advice for a repository whose file system squashes root.
const AccountRemedy = "give the repository an account: create it with fermata repo create --account, " +
	"or use chown -R and chmod 4755"

// Config says what to check.
type Config struct {
	// Dir is the repository's directory. If it is missing, the nearest one above it counts.
	Dir string
	// Others says why other machines need the repository, as in "the coordinator is on another machine". It is empty
	// if nothing shows that they do.
	Others string
	// Root replaces / for the files of file systems below /proc/fs and /var/lib. Tests set it.
	Root string
}

// Check returns the checks file-system, locks and quota, or only the first if the file system does not answer. A
// goroutine that hangs in it ends with the process.
func Check(ctx context.Context, cfg Config) []doctor.Check {
	ctx, cancel := context.WithTimeout(ctx, answerBudget)
	defer cancel()
	seen := make(chan observed, 1)
	go func(dir string) { seen <- observe(dir) }(cfg.Dir)
	var o observed
	select {
	case o = <-seen:
	case <-ctx.Done():
		o.err = fmt.Errorf("%s has not answered for %s", text.Shown(cfg.Dir), answerBudget)
	}
	cfg.Dir = cmp.Or(o.dir, cfg.Dir)
	m, err := findMount(cfg.Dir, o.mountID)
	if err != nil {
		var v verdict
		v.warn("", "cannot tell the file system of %s: %v", text.Shown(cfg.Dir), errors.Join(o.err, err))
		return []doctor.Check{v.check("file-system", "")}
	}
	return judge(cfg, m, o)
}

// observed is what calls of the file system have shown.
type observed struct {
	dir        string           // without symbolic links
	err        error            // why the other fields are not all set
	mountID    uint64           // 0: unknown
	rootDenied bool             // this process is root, and yet may not write to a directory of the mount
	owner      *account.Account // as whom root uses the repository; nil: as itself
	lockErr    error            // of a query for locks
	space      unix.Statfs_t
	quotas     []quota.Quota
}

func observe(dir string) (o observed) {
	dir, o.err = filepath.Abs(doctor.Existing(dir))
	if o.err != nil {
		return o
	}
	if target, err := filepath.EvalSymlinks(dir); err == nil {
		dir = target
	}
	o.dir = dir
	if o.mountID, o.err = mountOf(dir); o.err != nil {
		return o
	}
	// The server answers access(2), and a squashed root can hardly write to all directories on the way.
	for at := dir; os.Geteuid() == 0 && !o.rootDenied && at != "/"; at = filepath.Dir(at) {
		if id, _ := mountOf(at); id != o.mountID { // an error ends the way, too
			break
		}
		o.rootDenied = errors.Is(unix.Access(at, unix.W_OK), unix.EACCES)
	}
	if err := unix.Statfs(dir, &o.space); err != nil {
		o.err = &os.PathError{Op: "statfs", Path: dir, Err: err}
		return o
	}
	if o.owner, o.err = account.Of(dir); o.err != nil {
		return o
	}
	o.err = o.owner.Do(func() error {
		o.lockErr = queryLocks(filepath.Join(dir, "fermata-repository"))
		return nil
	})
	o.quotas, _ = quota.On(dir) // a directory that may not be read shows none
	return o
}

// queryLocks returns the error of asking for the locks of a file, which takes none. Directories have only local ones.
func queryLocks(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return nil // the mount options must do
	}
	defer func() { _ = f.Close() }() // it was not even read
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &unix.Flock_t{Type: unix.F_RDLCK})
}

// judge makes no call of the file system itself.
func judge(cfg Config, m mount, o observed) []doctor.Check {
	k := kindOf(m, cfg)
	if m.has("ro") {
		k.fail("mount it with rw; after errors, the kernel's log says why it has become read-only", "it is read-only")
	}
	switch {
	case o.owner != nil:
		k.notes = append(k.notes, fmt.Sprintf("root uses it as user %d", o.owner.UID))
	case o.rootDenied && k.shared:
		k.warn(AccountRemedy, "root is squashed, which works only if it is on all machines")
	case k.squashesOthers && os.Geteuid() == 0:
		k.warn(AccountRemedy+"; or export it with no_root_squash",
			"root is squashed on the machines that mount it, so they cannot use the files of this one")
	}
	if o.err != nil {
		k.warn("check the mount and its servers", "%v", o.err)
		if o.mountID == 0 { // a symbolic link may lead to another mount
			k.name = "by its path, " + k.name
		}
	}
	checks := []doctor.Check{k.check("file-system", k.name+" at "+text.Shown(m.Mountpoint))}
	if o.err != nil {
		return checks
	}
	return append(checks, k.locks.check(o.lockErr), room(o.space, o.quotas, k.quotaTool))
}

// verdict collects the findings of one check.
type verdict struct {
	notes              []string // need no remedy
	problems, remedies []string
	failed             bool
}

func (v *verdict) warn(remedy, format string, args ...any) {
	v.problems = append(v.problems, fmt.Sprintf(format, args...))
	if remedy != "" && !slices.Contains(v.remedies, remedy) {
		v.remedies = append(v.remedies, remedy)
	}
}

func (v *verdict) fail(remedy, format string, args ...any) {
	v.warn(remedy, format, args...)
	v.failed = true
}

// check returns the outcome. subject comes first in its text, unless it is empty.
func (v *verdict) check(name, subject string) doctor.Check {
	c := doctor.Check{Name: name, Status: doctor.OK, Required: true, Remedy: strings.Join(v.remedies, "; ")}
	switch {
	case v.failed:
		c.Status = doctor.Fail
	case len(v.problems) > 0:
		c.Status = doctor.Warn
	}
	c.Found = strings.Join(slices.Concat(v.problems, v.notes), "; ")
	if subject != "" {
		c.Found = strings.TrimSuffix(subject+": "+c.Found, ": ")
	}
	return c
}
