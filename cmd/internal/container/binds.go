package container

import (
	"context"
	"fmt"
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

// refillBinds brings a disk of putBinds back, provided that the files are as they were.
func refillBinds(ctx context.Context, m made) (Refilled, error) {
	done := Refilled{Kind: "bound-files", Paths: []string{m.binds()}, State: intact}
	own, err := cache.Holding(m.binds())
	if err != nil {
		return done, err
	}
	if whole, err := own.Whole(ctx, m.binds(), nil, noProgress); whole || err != nil {
		return done, err
	}
	recipe, err := readRecipe(m.Recipe)
	if err != nil {
		return done, err
	}
	var sources []string
	for _, b := range recipe.Container.Binds() {
		if b.Source != "" {
			sources = append(sources, b.Source)
		}
	}
	done.State, done.From = same, strings.Join(sources, ", ")
	image, err := bound.Open(ctx, recipe.Container.Binds())
	if err == nil {
		err = own.Refill(ctx, m.binds(), nil, image, noProgress, func() {})
	}
	if err != nil {
		return done, fault.WithHint(fmt.Errorf("copy of %s: %w", text.Shown(done.From), err),
			"put the files back with their modes, owners and times, or create the cluster anew")
	}
	return done, nil
}
