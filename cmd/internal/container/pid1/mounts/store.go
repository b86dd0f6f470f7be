package mounts

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
	"fermata/internal/atomicfile"
)

// bindsDir shows the disk with the bound files while they are copied.
const bindsDir = plan.Dir + "/binds"

// fill makes the store unless it exists. It gets its name only when all its content is durable, so a power cut leaves
// either a whole store or none.
func fill(store string, all []plan.Mount, bindsDisk string) (err error) {
	all = slices.DeleteFunc(slices.Clone(all), func(m plan.Mount) bool { return m.Type == plan.Tmpfs })
	if len(all) == 0 {
		return nil
	}
	if _, err := os.Stat(store); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if slices.ContainsFunc(all, func(m plan.Mount) bool { return m.Type == plan.Bind }) {
		if err := errors.Join(os.Mkdir(bindsDir, 0o700),
			unix.Mount(bindsDisk, bindsDir, "erofs", unix.MS_RDONLY, "")); err != nil {
			return fmt.Errorf("open the disk with the bound files: %w", err)
		}
		defer func() { err = errors.Join(err, unix.Unmount(bindsDir, 0), os.Remove(bindsDir)) }()
	}
	fmt.Printf("\n%scopying the content of mounts to the disk\n", plan.Prefix) // it may take a while
	unfinished := store + ".new"
	if err := errors.Join(os.RemoveAll(unfinished), os.Mkdir(unfinished, 0o700)); err != nil {
		return err
	}
	dir, err := os.Open(unfinished) // now, because syncfs reports only the errors since then
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }() // only read
	for _, m := range all {
		if err := begin(filepath.Join(unfinished, m.Name), m); err != nil {
			return fmt.Errorf("fill %s: %w", m.Target, err)
		}
	}
	if err := unix.Syncfs(int(dir.Fd())); err != nil {
		return fmt.Errorf("write the mounts to the disk: %w", err)
	}
	if err := os.Rename(unfinished, store); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(store))
}

// begin makes the first content of a mount. A volume with several targets gets that of the first one that has any.
func begin(to string, m plan.Mount) error {
	from, err := filepath.Join(bindsDir, m.Name), error(nil)
	if m.Type == plan.Volume {
		from, err = filepath.EvalSymlinks(m.Target)
	}
	switch has, _ := os.ReadDir(to); { // mostly it is missing
	case len(has) > 0 || m.NoCopy || errors.Is(err, fs.ErrNotExist):
		err = os.MkdirAll(to, 0o755)
	case err == nil:
		err = copier{}.copy(from, to)
	}
	if err != nil {
		return err
	}
	return adjust(to, m)
}
