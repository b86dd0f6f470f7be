package cover

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/internal/atomicfile"
)

// The files of a sum. The second is for "go tool cover -html".
const sumFile, profileFile = "sum.json", "profile.txt"

func readSum(dir string) (sum []function, _ error) {
	data, err := os.ReadFile(filepath.Join(dir, sumFile))
	if err == nil {
		err = json.Unmarshal(data, &sum)
	}
	return sum, err
}

// addTo makes the functions of a run those of the sum. Each keeps its earlier counts, unless its text has changed.
func addTo(dir string, run []function) error {
	lock, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", dir, err)
	}
	sum, err := readSum(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	earlier := map[string]function{}
	for _, f := range sum {
		earlier[f.identity()] = f
	}
	profile := bytes.NewBufferString("mode: atomic\n")
	for _, f := range run {
		for i := range f.Blocks {
			b := &f.Blocks[i]
			if old := earlier[f.identity()].Blocks; len(old) == len(f.Blocks) {
				b.Count += old[i].Count
			}
			fmt.Fprintf(profile, "%s%s:%d.%d,%d.%d %d %d\n",
				module, f.File, b.StartLine, b.StartCol, b.EndLine, b.EndCol, b.NumStmt, b.Count)
		}
	}
	data, err := json.Marshal(run)
	if err != nil {
		return err
	}
	return errors.Join(atomicfile.Write(filepath.Join(dir, sumFile), data, atomicfile.Options{}),
		atomicfile.Write(filepath.Join(dir, profileFile), profile.Bytes(), atomicfile.Options{}))
}

// identity stays the same if a function moves within its package.
func (f function) identity() string { return filepath.Dir(f.File) + " " + f.Digest }
