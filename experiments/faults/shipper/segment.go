package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"syscall"
)

// slots is the number of records that a segment holds. A new one replaces the oldest.
const slots = 64

// segment is a part of a journal.
type segment interface {
	write(number, value uint64) error
	read(number uint64) (value uint64, _ error)
}

// file is a segment with a page for each record. It bypasses the page cache, so that it sees each error of the disk.
type file struct {
	f    *os.File
	page []byte // O_DIRECT needs aligned memory
}

func createSegment(path string) (segment, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|syscall.O_DIRECT, 0o600)
	if err != nil {
		return nil, err
	}
	const access = syscall.PROT_READ | syscall.PROT_WRITE
	all, err := syscall.Mmap(-1, 0, slots*os.Getpagesize(), access, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("map memory: %w", err), f.Close())
	}
	_, err = f.WriteAt(all, 0) // so later writes change no metadata
	syscall.Sync()
	return file{f, all[:os.Getpagesize()]}, err
}

func (s file) offset(number uint64) int64 { return int64(number%slots) * int64(len(s.page)) }

func (s file) write(number, value uint64) error {
	binary.BigEndian.PutUint64(s.page, value)
	_, err := s.f.WriteAt(s.page, s.offset(number))
	return err
}

func (s file) read(number uint64) (uint64, error) {
	_, err := s.f.ReadAt(s.page, s.offset(number))
	return binary.BigEndian.Uint64(s.page), err
}
