package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"fermata/experiments/walk/internal/image/content"
)

// fixed knows the files that stay as they are in the image.
type fixed struct {
	*witness
	edition int
	data    []byte
}

func newFixed(w *witness, edition int) *fixed {
	return &fixed{witness: w, edition: edition, data: make([]byte, content.FixedBytes)}
}

func (f *fixed) check(file int) {
	const pages = content.FixedBytes / content.Page
	if f.failed("image", file*pages, readWhole(content.Fixed(file), f.data)) {
		return
	}
	for page := range pages {
		if !content.Holds(f.data[page*content.Page:][:content.Page], content.FixedSeed(f.edition, file, page)) {
			f.wrong("image", file*pages+page)
		}
	}
}

func (f *fixed) checkAll() {
	for file := range content.FixedFiles {
		f.check(file)
	}
	f.failed("whiteout", 0, absent(content.Hidden))
}

// readWhole reads a file that must be as long as data.
func readWhole(path string, data []byte) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	_, err = io.ReadFull(f, data)
	if n, _ := f.Read(make([]byte, 1)); n > 0 {
		err = fmt.Errorf("%s is too long", path)
	}
	return errors.Join(err, f.Close())
}

func absent(path string) error {
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(fmt.Errorf("%s is not absent", path), err)
	}
	return nil
}
