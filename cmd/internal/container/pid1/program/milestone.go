package program

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/internal/atomicfile"
)

// milestone is what later boots have to know. It is the name of an empty file.
type milestone string

const (
	started   milestone = "started"
	completed milestone = "completed"
)

func (m milestone) isIn(dir string) (bool, error) {
	_, err := os.Stat(filepath.Join(dir, string(m)))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

func (m milestone) putIn(dir string) error {
	if err := errors.Join(os.WriteFile(filepath.Join(dir, string(m)), nil, 0o600), atomicfile.SyncDir(dir)); err != nil {
		return fmt.Errorf("note %q for later boots: %w", m, err)
	}
	return nil
}
