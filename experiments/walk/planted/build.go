package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"fermata/experiments/internal/release"
	"fermata/experiments/labrun"
)

// plant returns the path of the bug's file, and its text with the bug.
func (b bug) plant(ctx context.Context) (path, text string, _ error) {
	module, err := exec.CommandContext(ctx, "go", "env", "GOMOD").Output()
	if err != nil {
		return "", "", fmt.Errorf("find the source tree: %w", err)
	}
	path = filepath.Join(filepath.Dir(string(module)), b.file)
	source, err := os.ReadFile(path)
	if n := strings.Count(string(source), b.old); err == nil && n != 1 {
		err = fmt.Errorf("%s has %q %d times; change bugs.go so that it plants the same defect", b.file, b.old, n)
	}
	return path, strings.Replace(string(source), b.old, b.new, 1), err
}

// build writes a Fermata with the bug and with failpoints to binary. The tree stays as it is.
func (b bug) build(ctx context.Context, binary string) error {
	if b.file == "" {
		source := binary + ".source"
		if _, err := os.Stat(source); err != nil {
			if err := errors.Join(os.Mkdir(source, 0o755), release.Unpack(ctx, released, source)); err != nil {
				return err
			}
		}
		return labrun.BuildWith(ctx, binary, "-C", source, "-tags", "failpoints")
	}
	path, text, err := b.plant(ctx)
	if err != nil {
		return err
	}
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": {path: binary + ".go"}})
	err = errors.Join(err, os.WriteFile(binary+".go", []byte(text), 0o600), os.WriteFile(binary+".json", overlay, 0o600))
	if err != nil {
		return err
	}
	return labrun.BuildWith(ctx, binary, "-tags", "failpoints", "-overlay", binary+".json")
}
