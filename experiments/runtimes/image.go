package main

import (
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/tools/txtar"
)

//go:embed images answers programs
var files embed.FS

// image is the recipe in a file of the directory images. README.md has the format.
type image struct {
	name       string
	shell, app string
	home       string     // where HOME leads, if that is a link
	config     *v1.Config // nil: a SIF that is made without Apptainer
	definition string
	setup      string
	files      []txtar.File
}

func (i image) isSIF() bool { return strings.HasPrefix(i.name, "sif-") }

// readImages returns the images whose names match one of the patterns.
func readImages(patterns []string) (all []image, _ error) {
	for _, pattern := range patterns {
		paths, err := fs.Glob(files, "images/"+pattern+".txt")
		if err != nil || len(paths) == 0 {
			return nil, fmt.Errorf("no image is named like %q", pattern)
		}
		for _, p := range paths {
			i, err := readImage(p)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", p, err)
			}
			all = append(all, i)
		}
	}
	return all, nil
}

func readImage(file string) (image, error) {
	text, err := files.ReadFile(file)
	i, archive := image{name: strings.TrimSuffix(path.Base(file), ".txt")}, txtar.Parse(text)
	for line := range strings.Lines(string(archive.Comment)) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), ": "); key {
		case "Shell":
			i.shell = value
		case "Home":
			i.home = value
		case "App":
			i.app = value
		}
	}
	for _, f := range archive.Files {
		switch {
		case f.Name == "config":
			err = errors.Join(err, json.Unmarshal(f.Data, &i.config))
		case f.Name == "definition":
			i.definition = string(f.Data)
		case f.Name == "setup":
			i.setup = string(f.Data)
		case path.IsAbs(f.Name):
			i.files = append(i.files, f)
		default:
			err = errors.Join(err, fmt.Errorf("unknown section %q", f.Name))
		}
	}
	return i, err
}
