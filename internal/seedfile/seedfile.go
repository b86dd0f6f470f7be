// Package seedfile reads the seed of cloud-init, on its node or in its guest.
package seedfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/kdomanski/iso9660"
)

// maxFileBytes bounds a file that Read returns. No file of a seed comes close.
const maxFileBytes = 1 << 20

// Read returns a file in the root of the seed at path.
func Read(path, name string) (content []byte, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if content, err = readFile(f, name); err != nil {
		return nil, fmt.Errorf("read %s in %s: %w", name, path, err)
	}
	return content, nil
}

func readFile(seed io.ReaderAt, name string) ([]byte, error) {
	image, err := iso9660.OpenImage(seed)
	if err != nil {
		return nil, err
	}
	root, err := image.RootDir()
	if err != nil {
		return nil, err
	}
	files, err := root.GetChildren()
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		if f.Name() == name && !f.IsDir() {
			return io.ReadAll(io.LimitReader(f.Reader(), maxFileBytes))
		}
	}
	return nil, fs.ErrNotExist
}
