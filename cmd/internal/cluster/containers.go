package cluster

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/cmd/internal/app"
	"fermata/coordinator/spec"
	"fermata/protocol/text"
)

func containersOf(s *spec.Spec) (guests []string) {
	for _, g := range s.Guests {
		if g.Container != nil {
			guests = append(guests, g.Name)
		}
	}
	return guests
}

func warnOfMissingImages(env *app.Env, s *spec.Spec) {
	seen := map[string]bool{}
	for _, g := range s.Guests {
		if c := g.Container; c != nil && filepath.IsAbs(c.Image) && !seen[c.Image] {
			if _, err := os.Stat(c.Image); errors.Is(err, fs.ErrNotExist) {
				env.Notice("warning: there is no image %s; for one in a registry, write docker://NAME", text.Shown(c.Image))
			}
			seen[c.Image] = true
		}
	}
}
