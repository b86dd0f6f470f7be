package daemon

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/doctor"
	"fermata/cmd/internal/doctor/storage"
	"fermata/imageio/repository"
	"fermata/protocol/text"
)

// CheckDirectory says whether a directory holds a repository or could hold one, and then checks its file system.
func CheckDirectory(ctx context.Context, dir string) []doctor.Check {
	limited, cancel := context.WithTimeout(ctx, answerBudget)
	defer cancel()
	type finding struct {
		possible bool
		err      error
	}
	seen := make(chan finding, 1)
	go func() { // if the file system hangs, it ends with the process
		possible, err := tryDirectory(limited, dir)
		seen <- finding{possible, err}
	}()
	var f finding
	select {
	case f = <-seen:
	case <-limited.Done():
		f = finding{true, warning{problem("check the mount and its servers",
			"%s has not answered for %s", text.Shown(dir), answerBudget)}}
	}
	var c checks
	c.add("directory", text.Shown(dir)+" holds a repository", f.err)
	if !f.possible { // the file system above it is not the one that was meant
		return c
	}
	return append(c, storage.Check(ctx, storage.Config{Dir: dir})...)
}

// tryDirectory returns a problem unless dir holds a repository. possible says whether it could hold one.
func tryDirectory(ctx context.Context, dir string) (possible bool, err error) {
	const create = "mount its file system, or create it with fermata repo create"
	shown, above := text.Shown(dir), filepath.Dir(filepath.Clean(dir))
	switch info, err := os.Stat(dir); {
	case errors.Is(err, unix.ENOTDIR), err == nil && !info.IsDir():
		return false, problem("correct the path", "%s is not a directory", text.Shown(doctor.Existing(dir)))
	case errors.Is(err, fs.ErrNotExist) && doctor.Existing(above) != above:
		return false, problem("mount its file system, or correct the path",
			"%s does not exist, nor does %s", shown, text.Shown(above))
	case errors.Is(err, fs.ErrNotExist):
		return true, warning{problem(create,
			"%s does not exist, so it holds no repository; the next checks are of %s", shown, text.Shown(above))}
	}
	switch _, err := repository.Open(ctx, repository.Config{Dir: dir}); {
	case err == nil, errors.Is(err, repository.ErrKeyMissing):
		return true, nil
	case errors.Is(err, repository.ErrRecordLost):
		return true, recordLost(shown)
	case errors.Is(err, repository.ErrNotRepository):
		return true, warning{problem(create, "%s holds no repository", shown)}
	case errors.Is(err, fs.ErrPermission):
		return true, warning{squashed(dir, err)}
	default:
		return true, err
	}
}

func recordLost(dir string) error {
	return problem("run fermata repo repair", "the repository in %s has lost its record, as in a purge", dir)
}
