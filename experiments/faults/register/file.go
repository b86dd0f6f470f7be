package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
)

// file holds a value in one sector, which a disk writes whole or not at all. It bypasses the page cache.
type file struct {
	f     *os.File
	block []byte // a page, as O_DIRECT needs aligned memory
}

// openFile opens or creates a file, and returns its value.
func openFile(path string) (*file, uint64, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|syscall.O_DIRECT|syscall.O_DSYNC, 0o600)
	if err != nil {
		return nil, 0, err
	}
	const access = syscall.PROT_READ | syscall.PROT_WRITE
	block, err := syscall.Mmap(-1, 0, os.Getpagesize(), access, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return nil, 0, errors.Join(fmt.Errorf("map a page: %w", err), f.Close())
	}
	if _, err := f.ReadAt(block, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, 0, errors.Join(err, f.Close())
	}
	disk, value := &file{f, block}, binary.BigEndian.Uint64(block)
	// Allocate the block and make the name durable, so that later writes change no metadata.
	err = disk.save(value)
	syscall.Sync()
	return disk, value, err
}

func (d *file) save(value uint64) error {
	binary.BigEndian.PutUint64(d.block, value)
	_, err := d.f.WriteAt(d.block, 0)
	return err
}
