package source

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"encoding/binary"
	"errors"
	"io"
	"slices"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"
	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// The window of a zstd frame is what its reader must keep in memory.
const (
	usualWindow = 128 << 20 // of "zstd --long", and of the highest level
	maxWindow   = 2 << 30   // of "zstd --long=31", which is the most that zstd writes
)

// compression is a format that Docker takes for layers.
type compression int

const (
	uncompressed compression = iota
	withGzip
	withZstd
	withXZ
	withBzip2
)

// magicBytes is how many compressionOf needs.
const magicBytes = 10

func compressionOf(head []byte) compression {
	const zstdMagic, skippableMagic = 0xfd2fb528, 0x184d2a50 // RFC 8878, 3.1.1 and 3.1.2
	head = slices.Concat(head, make([]byte, magicBytes))
	switch word := binary.LittleEndian.Uint32(head); {
	case bytes.HasPrefix(head, []byte{0x1f, 0x8b}):
		return withGzip
	case word == zstdMagic || word&^0xf == skippableMagic:
		return withZstd
	case bytes.HasPrefix(head, []byte("\xfd7zXZ\x00")):
		return withXZ
	case bytes.HasPrefix(head, []byte("BZh")) && bytes.HasPrefix(head[4:], []byte("1AY&SY")):
		return withBzip2
	}
	return uncompressed
}

// decompressor reads layers, one after the other. They share one window.
type decompressor struct {
	zstd   *zstd.Decoder
	window uint64 // the largest that it takes
}

// open goes by the content, because "docker save" has no media types, and those of other images are often wrong.
func (d *decompressor) open(stored io.Reader) (_ io.Reader, err error) {
	buffered := bufio.NewReaderSize(stored, 1<<20)
	head, err := buffered.Peek(magicBytes)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	switch compressionOf(head) {
	case withGzip:
		return gzip.NewReader(buffered)
	case withXZ:
		return xz.NewReader(buffered)
	case withBzip2:
		return bzip2.NewReader(buffered), nil
	case withZstd:
		if d.zstd == nil {
			d.window = affordableWindow()
			d.zstd, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(d.window))
			if err != nil {
				return nil, err
			}
		}
		return d, d.zstd.Reset(buffered)
	}
	return buffered, nil
}

// affordableWindow asks the kernel, because a Go program crashes if it is refused memory, as under "ulimit -v".
func affordableWindow() uint64 {
	const others = 256 << 20 // for the rest of the conversion
	for window := maxWindow; window > usualWindow; window /= 2 {
		probe, err := unix.Mmap(-1, 0, window+others, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
		if err == nil && unix.Munmap(probe) == nil {
			return uint64(window)
		}
	}
	return usualWindow
}

// Read implements io.Reader for a layer with zstd. It tells a sound one that we cannot read from a damaged one.
func (d *decompressor) Read(p []byte) (int, error) {
	n, err := d.zstd.Read(p)
	isTooWide := errors.Is(err, zstd.ErrWindowSizeExceeded) || errors.Is(err, zstd.ErrDecoderSizeExceeded)
	switch {
	case isTooWide && d.window < maxWindow:
		err = fault.WithHint(fault.New(fault.Invalid, "its zstd window needs more than the %s that this process may take",
			text.Bytes(d.window)), `raise "ulimit -v", or compress it with a smaller window`)
	case isTooWide: // the library says the same of a block that is too long
		err = fault.New(fault.Corrupt, "it is damaged, or its zstd window is larger than %s", text.Bytes(d.window))
	case errors.Is(err, zstd.ErrUnknownDictionary):
		err = fault.New(fault.Invalid, "it is compressed with a zstd dictionary, which is no part of an image")
	}
	return n, err
}

func (d *decompressor) close() {
	if d.zstd != nil {
		d.zstd.Close()
	}
}
