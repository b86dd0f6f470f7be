package rig

import (
	"errors"
	"os"
	"strings"
)

// FlipLargestPack inverts a byte in the middle of a pack, where it has pages. mend inverts it again.
func FlipLargestPack(files []string) (mend func() error, _ error) {
	var largest string
	var size int64
	for _, file := range files {
		if info, err := os.Stat(file); err == nil && strings.HasSuffix(file, ".pack") && info.Size() > size {
			largest, size = file, info.Size()
		}
	}
	flip := func() error {
		f, err := os.OpenFile(largest, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		b := make([]byte, 1)
		if _, err = f.ReadAt(b, size/2); err == nil {
			_, err = f.WriteAt([]byte{^b[0]}, size/2)
		}
		return errors.Join(err, f.Close())
	}
	return flip, flip()
}
