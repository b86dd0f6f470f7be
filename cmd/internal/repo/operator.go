// Package repo holds the commands that work on a repository. They access its directory
// themselves, on any machine that mounts it, and need no coordinator.
package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/lab/ownlab"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/imageio/basefile"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// operator opens repositories for the commands of this package.
type operator struct{ *verb.Operator }

// envRepository is the environment variable that replaces --repository.
const envRepository = "FERMATA_REPOSITORY"

// repositoryFlags holds the flags that say where the repository is and how to use it.
type repositoryFlags struct {
	dir         string
	key         config.Key
	compression string
	bases       []string
	pace        *int // calls a second; nil in commands without that flag
	rebuilds    bool // open rebuilds a lost record
	rebuilt     bool // it has done so
}

// addPace adds the flag of commands whose work grows with the repository.
func (f *repositoryFlags) addPace(c *cobra.Command) {
	f.pace = c.Flags().Int("calls-per-s", 0, "at most `N` file system calls a second")
}

func (f *repositoryFlags) add(c *cobra.Command) {
	addKeyFlags(c, &f.key, "", "the repository's key")
	c.Flags().StringVar(&f.dir, "repository", "", "repository `directory` (env "+envRepository+")")
	c.Flags().StringVar(&f.compression, "compression", "s2", "for new data: s2, zstd or none")
}

// addBases adds the flag of commands that read pages of checkpoints.
func (f *repositoryFlags) addBases(c *cobra.Command) {
	c.Flags().StringArrayVar(&f.bases, "base", nil, "`file` of a moved base image (repeatable)")
}

// open finds and opens the repository.
func (f *repositoryFlags) open(ctx context.Context, o *operator) (*repository.Repository, error) {
	where, err := f.resolve(o)
	if err != nil {
		return nil, err
	}
	dir, pace := string(where.Dir), 0
	if f.pace != nil {
		if pace = cmp.Or(*f.pace, config.UpkeepCallsHere(dir)); pace != 0 && pace < repository.MinPace {
			return nil, app.Usagef("--calls-per-s %d: want at least %d", pace, repository.MinPace)
		}
	}
	cfg, err := configAt(ctx, dir, f.keyOr(o, where.Key), f.compression, f.bases...)
	if err == nil && f.rebuilds {
		f.rebuilt, err = repository.RebuildRecord(ctx, cfg)
	}
	if err != nil {
		return nil, keyHint(err)
	}
	if f.rebuilt {
		o.Env.Notice("the record of the repository was lost, and has been rebuilt")
	}
	r, err := repository.Open(ctx, cfg)
	if err != nil {
		return nil, keyHint(err)
	}
	return r.Paced(pace), nil
}

// keyOr returns the source of the repository's key. Flags override the environment, which
// overrides otherwise, the key that is configured for the directory.
func (f *repositoryFlags) keyOr(o *operator, otherwise config.Key) config.Key {
	env := config.Key{File: config.Path(o.Env.Getenv(envKeyFile)), Command: o.Env.Getenv(envKeyCommand)}
	for _, k := range []config.Key{f.key, env} {
		if k != (config.Key{}) {
			return k
		}
	}
	return otherwise
}

// resolve returns where the repository is. Flags override the environment, which overrides
// the configuration of this machine's daemons. The user's own lab comes last.
func (f *repositoryFlags) resolve(o *operator) (config.Repository, error) {
	getenv := o.Env.Getenv
	ofLab := func(dir string) (config.Repository, error) {
		key := config.Key{File: config.Path(lab.RepositoryKeyFile(dir))}
		named, err := config.RepositoryOf(lab.CoordinatorConfig(dir))
		return config.Repository{Dir: cmp.Or(named.Dir, config.Path(lab.RepositoryDir(dir))), Key: key}, err
	}
	switch {
	case f.dir != "":
		return config.Repository{Dir: config.Path(f.dir)}, nil
	case o.Remote.Lab != "":
		return ofLab(o.Remote.Lab)
	case getenv(envRepository) != "":
		return config.Repository{Dir: config.Path(getenv(envRepository))}, nil
	case getenv(remote.EnvLab) != "":
		return ofLab(getenv(remote.EnvLab))
	}
	none := fault.New(fault.Invalid, "no repository: name it with --repository or --lab, %s or %s, or in %s",
		envRepository, remote.EnvLab, filepath.Join(remote.ConfigDir, "agent.yaml"))
	if own, applies := o.Remote.OwnLab(getenv); applies { // which need not run
		if state, _, err := own.Look(); err != nil || state == ownlab.Absent {
			return config.Repository{}, cmp.Or(err, fault.WithHint(none, remote.StartLab))
		}
		return ofLab(own.Dir)
	}
	here, err := config.RepositoryHere()
	if err == nil && here.Dir == "" {
		err = none
	}
	return here, err
}

// provideLab starts the user's own lab, which makes its repository, unless another repository is named.
func (o *operator) provideLab(ctx context.Context, f *repositoryFlags) error {
	if f.dir != "" || o.Env.Getenv(envRepository) != "" {
		return nil
	}
	return control.Provide(ctx, o.Operator)
}

// meter shows the progress of a long operation on a repository.
type meter struct {
	display progress.Display
	told    time.Time // when seldom last showed an event
}

// tellEvery is the least time between two events of seldom. Without it, a log would get a
// line for every object.
const tellEvery = time.Second

// seldom shows an event, unless it has shown another one within tellEvery. With atOnce, it
// always shows the event.
func (m *meter) seldom(e *api.Event, atOnce bool) {
	if atOnce || time.Since(m.told) >= tellEvery {
		m.told = time.Now()
		m.display.Event(e)
	}
}

// counts returns a callback that shows how many objects are done. what is their plural, such
// as "checkpoints".
func (m *meter) counts(step, what string) func(done, total int) {
	return func(done, total int) {
		m.seldom(&api.Event{Step: step, Text: fmt.Sprintf("%d of %d %s", done, total, what)}, done == 0 || done == total)
	}
}

// bytes returns a callback that shows how many bytes are done.
func (m *meter) bytes(step string) func(done, total int64) {
	return func(done, total int64) {
		m.display.Event(&api.Event{Step: step, DoneBytes: uint64(done), TotalBytes: uint64(total)})
	}
}

// onRepository opens the repository, runs work on it, and shows the progress. do describes the
// operation and begins every error; interrupted says what an interrupt does to it (see
// app.Env.OnInterrupt).
func (o *operator) onRepository(ctx context.Context, f *repositoryFlags, do, interrupted string, work func(context.Context, *repository.Repository, *meter) error) error {
	o.Env.OnInterrupt(interrupted)
	display, err := progress.New(ctx, o.Progress, o.Env.Stderr, o.Env.Terminal)
	if err != nil {
		return err
	}
	defer display.Close()
	defer o.Env.RedirectNotices(display)()
	r, err := f.open(ctx, o)
	if err == nil {
		if err = work(ctx, r, &meter{display: display}); err == nil {
			display.Done()
		}
	}
	if errors.Is(err, basefile.ErrUnusable) {
		err = fault.WithHint(err, "if this machine has the file at another path, name it with --base")
	}
	return verb.Attempt(do, app.Cause(ctx, err))
}

// requireClusters returns an error if a wanted cluster has no checkpoint in the repository.
func requireClusters(ctx context.Context, r *repository.Repository, wanted ...string) error {
	if len(wanted) == 0 {
		return nil
	}
	there, err := r.Clusters(ctx)
	if err != nil {
		return err
	}
	for _, name := range wanted {
		if slices.Contains(there, name) {
			continue
		}
		hint := "it is empty"
		if near := text.Near(name, there); near != "" {
			hint = fmt.Sprintf("did you mean %s?", near)
		} else if len(there) > 0 {
			hint = "it has checkpoints of " + strings.Join(there, ", ")
		}
		return fault.WithHint(fault.New(fault.NotFound, "the repository has no checkpoints of cluster %s", name), hint)
	}
	return nil
}

// Environment variables that replace --key-file and --key-command.
const (
	envKeyFile    = "FERMATA_REPOSITORY_KEY_FILE"
	envKeyCommand = "FERMATA_REPOSITORY_KEY_COMMAND"
)

// addKeyFlags adds the flags --key-file and --key-command, whose names begin with prefix, for a
// key. what describes the key in the help. The two flags exclude each other.
func addKeyFlags(c *cobra.Command, key *config.Key, prefix, what string) {
	file, command := prefix+"key-file", prefix+"key-command"
	c.Flags().StringVar((*string)(&key.File), file, "", "`file` with "+what)
	c.Flags().StringVar(&key.Command, command, "", "`command` that prints "+what)
	c.MarkFlagsMutuallyExclusive(file, command)
}

// openAt opens the repository in dir. bases are files of base images that have moved.
func openAt(ctx context.Context, dir string, key config.Key, compression string, bases ...string) (*repository.Repository, error) {
	cfg, err := configAt(ctx, dir, key, compression, bases...)
	if err != nil {
		return nil, err
	}
	return repository.Open(ctx, cfg)
}

func configAt(ctx context.Context, dir string, key config.Key, compression string, bases ...string) (repository.Config, error) {
	k, err := key.Load(ctx)
	return repository.Config{Dir: dir, Compression: compression, Key: k, Bases: &basefile.Local{Elsewhere: bases}}, err
}

// keyHint adds the ways to name a key to an error that says that the key is missing.
func keyHint(err error) error {
	if errors.Is(err, repository.ErrKeyMissing) {
		return fmt.Errorf("%w: name it with --key-file or --key-command, or %s", err, envKeyFile)
	}
	return err
}
