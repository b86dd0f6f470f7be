package repository

import (
	"io"

	"fermata/imageio/extent"
)

// Source provides the bytes of an image. Several goroutines call ReadAt at a time, for each
// part at most once. ReadAt may block.
type Source interface {
	io.ReaderAt
	Size() int64
	// Data returns the parts that may hold bytes other than zeros. The other pages are not
	// read: they are taken from PutOptions.Base, or count as zeros.
	Data() extent.Set
}

// Lender is an optional interface of a Source whose bytes are in memory. Lend returns n bytes
// at off without copying them. They must stay valid until PutImage returns, but they may
// change. Several goroutines call Lend at a time.
type Lender interface {
	Lend(off int64, n int) ([]byte, error)
}

// Tracked is an optional interface of a Source that tracks writes.
type Tracked interface {
	// Changed returns the parts that may differ from PutOptions.Base.
	Changed() extent.Set
	// Urgent returns an offset for which somebody is waiting, if there is one. PutImage calls
	// it before it reads each leaf, from its own goroutine, and reads the leaf with this
	// offset next. It ignores an offset whose leaf has been read, need not be read, or is
	// outside the image.
	Urgent() (off int64, ok bool)
}

// Releaser is an optional interface of a Source for which keeping its bytes costs something.
// PutImage calls Release with the leaves that hold data, as soon as it knows that it will not read
// them, or has read them. Several goroutines call Release at a time.
type Releaser interface {
	Release(parts extent.Set) error
}

// SectionOf returns a source of the size bytes of r that begin at off. Parts that are not in
// data must hold zeros.
func SectionOf(r io.ReaderAt, off, size int64, data extent.Set) Source {
	return section{io.NewSectionReader(r, off, size), data}
}

type section struct {
	*io.SectionReader
	data extent.Set
}

// Data implements Source.
func (s section) Data() extent.Set { return s.data }

// lentBytes is a source in memory.
type lentBytes []byte

func (b lentBytes) ReadAt(p []byte, off int64) (int, error) {
	if off >= int64(len(b)) {
		return 0, io.EOF
	}
	n := copy(p, b[off:])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (b lentBytes) Size() int64 { return int64(len(b)) }

func (b lentBytes) Data() extent.Set { return extent.Of(extent.Extent{Len: int64(len(b))}) }

func (b lentBytes) Lend(off int64, n int) ([]byte, error) { return b[off:][:n], nil }
