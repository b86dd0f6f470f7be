// Package image builds the container of the walk. Its program does under Linux what package guest does without, and
// also checks the files of the image, and those that it writes above them.
package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
	"fermata/experiments/internal/gobuild"
	"fermata/experiments/walk/internal/image/content"
)

// BuildProgram compiles the program, and writes it to a path.
func BuildProgram(ctx context.Context, path string) error {
	return gobuild.Static(ctx, "fermata/experiments/walk/internal/image/program", path)
}

// layer holds files by their paths in the guest.
type layer map[string][]byte

// Write replaces dir by an OCI layout with an edition of the image, from 1. The second of its three layers replaces
// half of the fixed files, and deletes one.
func Write(ctx context.Context, dir, program string, edition int) (err error) {
	binary, err := os.ReadFile(program)
	if err != nil {
		return err
	}
	lower := layer{content.Hidden: nil, content.Doomed: nil}
	upper := layer{filepath.Join(filepath.Dir(content.Hidden), ".wh."+filepath.Base(content.Hidden)): nil}
	for file := range content.FixedFiles {
		if lower[content.Fixed(file)] = fixed(edition, file); file%2 == 1 {
			lower[content.Fixed(file)], upper[content.Fixed(file)] = fixed(0, file), fixed(edition, file)
		}
	}
	for file := range content.StateFiles {
		lower[content.State(file)] = state(file)
	}
	work, err := os.MkdirTemp(filepath.Dir(dir), ".trees-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(work)) }()
	var trees []string
	for i, l := range []layer{lower, upper, {content.Program: binary}} {
		trees = append(trees, filepath.Join(work, fmt.Sprint(i)))
		if err := l.write(trees[i]); err != nil {
			return err
		}
	}
	return containers.Write(ctx, dir, v1.Config{
		Entrypoint: []string{content.Program}, Env: []string{fmt.Sprint(content.EditionVariable, "=", edition)},
		StopSignal: "SIGUSR1",
	}, trees...)
}

func (l layer) write(tree string) error {
	for name, data := range l {
		path := filepath.Join(tree, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, 0o755)); err != nil {
			return err
		}
	}
	return nil
}

func fixed(edition, file int) []byte {
	data := make([]byte, content.FixedBytes)
	for page := range len(data) / content.Page {
		content.Fill(data[page*content.Page:][:content.Page], content.FixedSeed(edition, file, page))
	}
	return data
}

func state(file int) []byte {
	const sectors = content.StateBytes / content.Sector
	data := make([]byte, content.StateBytes)
	for i := range sectors {
		content.FillSector(data[i*content.Sector:], file*sectors+i, 0)
	}
	return data
}
