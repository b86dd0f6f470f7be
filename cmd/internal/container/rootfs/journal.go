package rootfs

import (
	"cmp"
	"os"
)

// mark is the place of something in a journal, in units of markBytes. That allows 16 GiB, and the limits of an image
// allow less than 10.
type mark uint32

const (
	markBytes   = 4
	cachedPages = 2048
)

// journal keeps in a file all that has no fixed size, so that memory depends only on the number of files.
//
// After an error it gives zeros. So check err before you trust a result, or report another error.
type journal struct {
	file    *os.File
	written int64  // a multiple of bufferBytes, so that no page of the file changes
	tail    []byte // follows that
	pages   [cachedPages]*page
	err     error
}

type page struct {
	number int64
	bytes  [blockBytes]byte
}

func (j *journal) add(parts ...[]byte) mark {
	at := mark((j.written + int64(len(j.tail))) / markBytes)
	for _, part := range parts {
		j.tail = append(j.tail, part...)
	}
	j.tail = padded(j.tail, markBytes)
	if len(j.tail) >= bufferBytes {
		_, err := j.file.WriteAt(j.tail[:bufferBytes], j.written)
		j.written, j.tail, j.err = j.written+bufferBytes, append(j.tail[:0], j.tail[bufferBytes:]...), cmp.Or(j.err, err)
	}
	return at
}

// read appends n bytes that begin skip bytes after a mark.
func (j *journal) read(to []byte, from mark, skip, n int) []byte {
	for at := int64(from)*markBytes + int64(skip); n > 0; {
		part := j.from(at)
		if j.err != nil {
			return append(to, make([]byte, n)...)
		}
		part = part[:min(len(part), n)]
		to, at, n = append(to, part...), at+int64(len(part)), n-len(part)
	}
	return to
}

// from returns some of the bytes that begin at an offset.
func (j *journal) from(at int64) []byte {
	if j.err != nil {
		return nil
	} else if at >= j.written {
		return j.tail[at-j.written:]
	}
	number := at / blockBytes
	p := j.pages[number%cachedPages]
	if p == nil {
		p = &page{number: -1}
		j.pages[number%cachedPages] = p
	}
	if p.number != number {
		p.number = number
		_, j.err = j.file.ReadAt(p.bytes[:], number*blockBytes)
	}
	return p.bytes[at%blockBytes:]
}

// padded appends zeros up to a multiple of unit.
func padded(b []byte, unit int64) []byte {
	return append(b, make([]byte, roundUp(int64(len(b)), unit)-int64(len(b)))...)
}

func roundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }
