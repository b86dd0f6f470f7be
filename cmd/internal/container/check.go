package container

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/kernel"
	"fermata/cmd/internal/container/site"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Check says with which kernel and cache this machine starts containers, or why it cannot. That is no error at a site
// that has named no cache; setUp then says what to do. allowed has the allowed_paths of this machine's agent, and is
// empty if there is none.
func Check(
	ctx context.Context, configDir string, allowed []string, getenv func(string) string,
) (found, setUp string, _ error) {
	s, err := site.Read(configDir, "", getenv)
	if err != nil {
		return "", "", err
	}
	release, err := checkKernel(s)
	shared, unnamed := s.CacheDir()
	setUp = "to run containers, choose a directory that all nodes share, and " + fault.HintOf(unnamed)
	switch {
	case unnamed != nil && err != nil:
		return "not set up: they need a cache, and another kernel", setUp + "; " + text.OneLine(err), nil
	case unnamed != nil:
		return "not set up: they need a cache; kernel " + text.Shown(release) + " will do", setUp, nil
	case err != nil:
		return "", "", err
	}
	if _, err := s.Programs(ctx); err != nil {
		return "", "", err
	}
	return text.Shown(fmt.Sprintf("kernel %s, cache %s", release, shared)), "",
		errors.Join(cache.Check(shared, cache.Trust(s.HasCacheOfLab())), checkAllowed(shared, allowed))
}

// CheckParts is Check for a user who has a cache of their own.
func CheckParts(ctx context.Context, configDir string, getenv func(string) string) (found string, _ error) {
	s, err := site.Read(configDir, "", getenv)
	if err != nil {
		return "", err
	}
	release, err := checkKernel(s)
	if err == nil {
		_, err = s.Programs(ctx)
	}
	return "kernel " + text.Shown(release), err
}

func checkKernel(s site.Site) (release string, _ error) {
	k, err := s.OpenKernel()
	if err != nil {
		return "", err
	}
	for _, fileSystem := range kernel.FileSystems() {
		if _, _, err := k.Modules(fileSystem); err != nil {
			return "", s.OtherKernel(err)
		}
	}
	if info, err := os.Stat(k.Path); err == nil && info.Mode()&0o004 == 0 && os.Geteuid() == 0 {
		return "", s.OtherKernel(fmt.Errorf("the users of jobs cannot read %s", text.Shown(k.Path)))
	}
	return k.Release, nil
}

func checkAllowed(shared string, allowed []string) error {
	settled := func(path string) string {
		if to, err := filepath.EvalSymlinks(path); err == nil {
			return to
		}
		return path
	}
	if len(allowed) == 0 || slices.ContainsFunc(allowed, func(dir string) bool {
		below, err := filepath.Rel(settled(dir), settled(shared))
		return err == nil && filepath.IsLocal(below)
	}) {
		return nil
	}
	return fault.WithHint(fmt.Errorf("the agent may not read the cache %s", text.Shown(shared)), "add it to allowed_paths")
}
