package container

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"fermata/cmd/internal/container/bound"
	"fermata/cmd/internal/container/cache"
	"fermata/coordinator/spec"
	"fermata/internal/provenance"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

func noProgress(string, int64, int64) {}

// putBinds returns the path of the disk with the files that a container binds, or nothing if it binds none.
func putBinds(ctx context.Context, own cache.Cache, c *spec.Container) (string, error) {
	if len(c.Binds()) == 0 {
		return "", nil
	}
	image, err := bound.Open(ctx, c.Binds())
	if err != nil {
		return "", err
	}
	e, err := own.Get(ctx, image, noProgress, func() {})
	return e.Path, err
}

// binds returns what putBinds has returned.
func (m made) binds() string {
	if last := m.Disks[len(m.Disks)-1]; last.Name == spec.BindsDisk && provenance.IsCached(last.Path) {
		return last.Path
	}
	return ""
}

// binds brings a disk of putBinds back: from the files if they are as they were, or else from a checkpoint.
func (r Refill) binds(ctx context.Context, m made) (Refilled, error) {
	path := m.binds()
	done := Refilled{Kind: "bound-files", Paths: []string{path}, State: intact}
	own, err := cache.Holding(path)
	if err != nil {
		return done, err
	}
	if whole, err := own.Whole(ctx, path, nil, noProgress); whole || err != nil {
		return done, err
	}
	done.State = same
	if done.From, err = bindAgain(ctx, own, m); err == nil || ctx.Err() != nil {
		return done, err
	}
	if r.SavedBinds != nil {
		saved := bound.Copy(filepath.Base(filepath.Dir(path)), func(ctx context.Context, to *os.File) error {
			return r.SavedBinds(ctx, m.Name, to)
		})
		unsaved := own.Refill(ctx, path, nil, saved, noProgress, func() {})
		if done.From = "a checkpoint"; unsaved == nil {
			return done, nil
		}
		err = fmt.Errorf("%w; no checkpoint gives them: %s", err, text.OneLine(unsaved))
	}
	return done, fault.WithHint(err, "run fermata container refill CLUSTER@EPOCH where the repository can be read, or "+
		"put the files back with their modes, owners and times")
}

// bindAgain refills the disk from the files, and returns their paths.
func bindAgain(ctx context.Context, own cache.Cache, m made) (from string, _ error) {
	recipe, err := readRecipe(m.Recipe)
	if err != nil {
		return "", err
	}
	var sources []string
	for _, b := range recipe.Container.Binds() {
		if b.Source != "" {
			sources = append(sources, b.Source)
		}
	}
	from = strings.Join(sources, ", ")
	image, err := bound.Open(ctx, recipe.Container.Binds())
	if err == nil {
		err = own.Refill(ctx, m.binds(), nil, image, noProgress, func() {})
	}
	if err != nil {
		return from, fmt.Errorf("copy of %s: %w", text.Shown(from), err)
	}
	return from, nil
}
