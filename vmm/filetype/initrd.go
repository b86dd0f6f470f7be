package filetype

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"strconv"

	"github.com/klauspost/compress/flate"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

// maxUnpacked bounds the work for a compressed archive that has to be unpacked. The rest of it passes unread.
const maxUnpacked = 2 << 30

// errOpaque ends the walk at data whose end cannot be found.
var errOpaque = errors.New("unknown format")

// initramfs walks a RAM disk as unpack_to_rootfs in Linux's init/initramfs.c does. It is a sequence of cpio
// archives, each of which may be compressed, with any number of zeros between them.
type initramfs struct {
	File
	in *bufio.Reader
}

// checkArchives refuses a RAM disk that ends within an archive. Linux boots with the files that it has found
// until then, and fails much later.
func (f File) checkArchives(ctx context.Context) error {
	content := interruptible{ctx, io.NewSectionReader(f.content, 0, f.size)}
	r := initramfs{f, bufio.NewReaderSize(content, 1<<20)}
	for {
		start, err := r.in.Peek(6)
		if len(start) < 6 {
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
		what, skip := r.next(string(start))
		switch err := skip(); {
		case errors.Is(err, errOpaque):
			return nil
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return fmt.Errorf("%s %w: its %d bytes end within %s; copy or build it again",
				f.name, ErrTruncated, f.size, what)
		case errors.As(err, new(flate.CorruptInputError)):
			return f.refuse(guess{what: "damaged gzip data", remedy: "copy or build it again"}, "a RAM disk")
		case err != nil:
			return err
		}
	}
}

// next returns the function that skips the part which begins with start.
func (r initramfs) next(start string) (what string, skip func() error) {
	switch {
	case start[0] == 0:
		return "padding", func() error { return r.skip(1) }
	case start == "070701", start == "070702":
		return "a cpio archive", r.skipMember
	case start[:3] == "\x1f\x8b\x08":
		return "gzip data", r.skipGzip
	case start[:3] == "BZh":
		return "bzip2 data", r.skipBzip2
	case start[:4] == "\x28\xb5\x2f\xfd":
		return "zstd data", r.skipZstd
	case start[:4] == "\x02\x21\x4c\x18":
		return "lz4 data", r.skipLZ4
	case start == "\xfd7zXZ\x00":
		return "xz data", r.skipXZ
	}
	return "", func() error { return errOpaque }
}

func (r initramfs) skip(n int) error {
	_, err := r.in.Discard(n)
	return err
}

// skipMember skips one file of an archive (Documentation/driver-api/early-userspace/buffer-format.rst).
func (r initramfs) skipMember() error {
	const headerBytes, sizeAt, nameSizeAt = 110, 54, 94
	header, err := r.in.Peek(headerBytes)
	if err != nil {
		return err
	}
	size, sizeErr := strconv.ParseUint(string(header[sizeAt:sizeAt+8]), 16, 32)
	name, nameErr := strconv.ParseUint(string(header[nameSizeAt:nameSizeAt+8]), 16, 32)
	if sizeErr != nil || nameErr != nil {
		return errOpaque
	}
	if size == 0 { // the padding of the last name may be missing
		return r.skip(headerBytes + int(name))
	}
	return r.skip((headerBytes+int(name)+3)&^3 + int(size))
}

func (r initramfs) skipGzip() error {
	z, err := gzip.NewReader(r.in)
	if err == nil {
		z.Multistream(false)
		err = r.unpack(z)
	}
	if errors.Is(err, gzip.ErrHeader) || errors.Is(err, gzip.ErrChecksum) { // Linux does not check them
		return errOpaque
	}
	return err
}

func (r initramfs) skipBzip2() error {
	err := r.unpack(bzip2.NewReader(r.in))
	if errors.As(err, new(bzip2.StructuralError)) { // also if another format follows
		return errOpaque
	}
	return err
}

// unpack reads all of z, and refuses content that Linux cannot use, such as a tar archive.
func (r initramfs) unpack(z io.Reader) error {
	var head bytes.Buffer
	size, err := io.CopyN(&head, z, headBytes)
	switch g := (File{size: size, head: head.Bytes()}).guess(); g.family {
	case tarball, archive, diskImage, linux, program:
		g.what, g.remedy = g.what+" that is compressed", "a RAM disk is a cpio archive, as dracut or mkinitramfs writes it"
		return r.refuse(g, "a RAM disk")
	}
	if err == nil {
		_, err = io.CopyN(io.Discard, z, maxUnpacked)
	}
	switch {
	case err == nil:
		return errOpaque
	case errors.Is(err, io.EOF):
		return nil
	}
	return err
}

// skipZstd follows the block headers of a frame (RFC 8878, 3.1.1).
func (r initramfs) skipZstd() error {
	const repeated, checksumBytes = 1, 4
	var frame zstd.Header
	start, err := r.in.Peek(zstd.HeaderMaxSize)
	if decodeErr := frame.Decode(start); decodeErr != nil {
		if err == nil {
			err = errOpaque
		}
		return err
	}
	for last, ahead := false, frame.HeaderSize; ; {
		if err := r.skip(ahead); err != nil {
			return err
		}
		if last && frame.HasCheckSum {
			return r.skip(checksumBytes)
		} else if last {
			return nil
		}
		b, err := r.in.Peek(3)
		if err != nil {
			return err
		}
		block := int(b[0]) | int(b[1])<<8 | int(b[2])<<16
		if last, ahead = block&1 != 0, 3+block>>3; block>>1&3 == repeated {
			ahead = 3 + 1
		}
	}
}

// skipLZ4 follows the blocks of the legacy format, the only one that Linux reads. It has no mark at its end.
func (r initramfs) skipLZ4() error {
	const maxBlock = 8<<20 + 8<<20/255 + 16 // LZ4_compressBound of 8 MiB
	for ahead := 4; ; {
		if err := r.skip(ahead); err != nil {
			return err
		}
		b, _ := r.in.Peek(4) // the caller meets the error again
		if len(b) < 4 {
			return nil
		}
		size := binary.LittleEndian.Uint32(b)
		if size == 0 || size > maxBlock {
			return nil
		}
		ahead = 4 + int(size)
	}
}

// skipXZ looks for the footer of a stream, because blocks need not state their size. It is aligned to 4 bytes,
// and has a checksum (The .xz File Format, 2.1.2).
func (r initramfs) skipXZ() error {
	const footerBytes = 12
	for {
		b, err := r.in.Peek(r.in.Size())
		at := 0
		for ; at+footerBytes <= len(b); at += 4 {
			if footer := b[at : at+footerBytes]; string(footer[10:]) == "YZ" &&
				binary.LittleEndian.Uint32(footer) == crc32.ChecksumIEEE(footer[4:10]) {
				return r.skip(at + footerBytes)
			}
		}
		if err == nil {
			err = r.skip(at)
		}
		if err != nil {
			return err
		}
	}
}

// interruptible reads until a context ends.
type interruptible struct {
	ctx context.Context
	r   io.Reader
}

// Read implements io.Reader.
func (i interruptible) Read(p []byte) (int, error) {
	if err := i.ctx.Err(); err != nil {
		return 0, err
	}
	return i.r.Read(p)
}
