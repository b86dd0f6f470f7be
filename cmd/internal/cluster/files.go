package cluster

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"fermata/cmd/internal/app"
	"fermata/coordinator/spec"
	"fermata/protocol/text"
	"fermata/vmm/diskfile"
	"fermata/vmm/filetype"
)

// filesBudget bounds the look at a specification's files, whose file system may hang.
const filesBudget = 10 * time.Second

// warnOfFiles prints a warning for each file of a specification that a node would refuse. Only the nodes can
// decide: this machine may lack a file, or have another one at its path.
func warnOfFiles(ctx context.Context, env *app.Env, s *spec.Spec) {
	guests := slices.Clone(s.Guests) // the look may outlast this call
	ctx, cancel := context.WithTimeout(ctx, filesBudget)
	defer cancel()
	found := make(chan []error, 1)
	go func() { found <- unfitFiles(ctx, guests) }() // left behind if it hangs; the command ends soon
	select {
	case errs := <-found:
		for _, err := range errs {
			env.Notice("warning: the cluster will not start: %s", text.Shown(err.Error()))
		}
	case <-ctx.Done():
	}
}

func unfitFiles(ctx context.Context, guests []spec.Guest) (errs []error) {
	type use struct {
		path, with string
		data       bool
	}
	seen := map[use]bool{}
	once := func(u use, check func() error) {
		if info, err := os.Stat(u.path); err == nil && info.Mode().IsRegular() && !seen[u] {
			if err := check(); diskfile.Unfit(err) {
				errs = append(errs, err)
			}
		}
		seen[u] = true
	}
	for _, g := range guests {
		hasKernel := g.Kernel != "" || g.Container != nil
		once(use{path: g.Kernel, with: g.Initrd}, func() error { return checkBootFiles(ctx, g.Kernel, g.Initrd) })
		for i, d := range g.Disks {
			once(use{d.Path, d.Format, i > 0 || hasKernel}, func() error {
				chain, err := diskfile.Open(d.Path, diskfile.Format(d.Format))
				if err != nil {
					return err
				}
				return errors.Join(chain.Check(ctx, i > 0 || hasKernel), chain.Close())
			})
		}
	}
	return errs
}

func checkBootFiles(ctx context.Context, kernel, initrd string) error {
	return examine(kernel, func(k filetype.File) error {
		if err := k.CheckKernel(); err != nil || initrd == "" {
			return err
		}
		return examine(initrd, func(i filetype.File) error { return i.CheckInitrd(ctx, k) })
	})
}

// examine calls check while the regular file at path is open.
func examine(path string, check func(filetype.File) error) error {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return errors.Join(err, os.ErrInvalid)
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	content, err := filetype.Read(path, f, info.Size())
	if err == nil {
		err = check(content)
	}
	return errors.Join(err, f.Close())
}
