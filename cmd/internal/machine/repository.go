package machine

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/daemon"
	"fermata/cmd/internal/doctor"
	"fermata/cmd/internal/doctor/storage"
	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/remote"
	"fermata/protocol/text"
)

// repositoryFlags name a repository besides those of this machine's daemons.
type repositoryFlags struct{ dir, lab string }

// checks checks the repository that the flags name, or else the environment. hasDaemons says that others check the
// repositories of daemons, or a private directory.
func (f repositoryFlags) checks(ctx context.Context, getenv func(string) string, hasDaemons bool) []doctor.Check {
	if f == (repositoryFlags{}) {
		// No daemon depends on what the environment names.
		all := repositoryFlags{getenv("FERMATA_REPOSITORY"), getenv(remote.EnvLab)}.named(ctx)
		for i := range all {
			all[i].Required = false
		}
		if len(all) > 0 || hasDaemons {
			return all
		}
		return []doctor.Check{{
			Name: "repository", Status: doctor.OK, Found: "not set up",
			Remedy: "to see what a file system would give, run fermata doctor --repository DIR",
		}}
	}
	return f.named(ctx)
}

func (f repositoryFlags) named(ctx context.Context) []doctor.Check {
	var ofDir, ofLab []doctor.Check
	if f.dir != "" {
		ofDir = prefixed("repository", daemon.CheckDirectory(ctx, f.dir))
	}
	if f.lab != "" {
		ofLab = prefixed("lab", labChecks(ctx, f.lab))
	}
	return slices.Concat(ofDir, ofLab)
}

// labChecks dials nothing, so the lab need not run.
func labChecks(ctx context.Context, dir string) []doctor.Check {
	var c config.Coordinator
	path := lab.CoordinatorConfig(dir)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return append([]doctor.Check{{
			Name: "repository", Status: doctor.Warn, Found: "no lab has run in " + text.Shown(dir),
			Remedy: "start one with " + text.Command("fermata", "lab", "--dir", dir),
		}}, storage.Check(ctx, storage.Config{Dir: dir})...)
	}
	if err := config.Read(path, &c); err != nil {
		return []doctor.Check{{Name: "repository", Status: doctor.Fail, Required: true, Found: text.OneLine(err)}}
	}
	c.Repository.Dir = cmp.Or(c.Repository.Dir, config.Path(lab.RepositoryDir(dir)))
	return daemon.CheckRepository(ctx, c.Repository)
}

// prefixed says in the names of checks whose they are.
func prefixed(owner string, checks []doctor.Check) []doctor.Check {
	for i := range checks {
		checks[i].Name = owner + "." + checks[i].Name
	}
	return checks
}
