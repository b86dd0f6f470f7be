// Package filetype recognises the files that people give by mistake as a disk image, a kernel or a RAM
// disk: other formats, archives, error pages, and downloads that broke off. QEMU starts with most of them,
// and the guest then hangs without a word.
//
// It only refuses files. It never chooses how a file is read, because a guest can write any header to a
// raw disk.
package filetype

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Errors of this package, for errors.Is.
var (
	// ErrForeign: a file is not what it was said to be.
	ErrForeign = errors.New("seems to be")
	// ErrTruncated: a file is shorter than its content says.
	ErrTruncated = errors.New("is truncated")
)

// File is the beginning of a file, which is enough to recognise it.
type File struct {
	name    string
	size    int64
	head    []byte
	content io.ReaderAt
}

// headBytes reaches beyond the volume descriptor of ISO 9660.
const headBytes = 36 << 10

// Read reads the beginning of a file of size bytes. name is for errors. Only CheckInitrd reads r again.
func Read(name string, r io.ReaderAt, size int64) (File, error) {
	head := make([]byte, min(size, headBytes))
	n, err := r.ReadAt(head, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return File{}, err
	}
	return File{name: name, size: size, head: head[:n], content: r}, nil
}

func (f File) has(offset int, magic string) bool {
	return offset <= len(f.head) && bytes.HasPrefix(f.head[offset:], []byte(magic))
}

// family groups the types that are right or wrong for the same purposes.
type family int

const (
	unknown family = iota
	noContent
	diskImage
	compressed
	archive
	tarball
	cpio
	linux
	program
)

// guess is what a file seems to be, and what its owner can do.
type guess struct {
	family       family
	what, remedy string
}

func (f File) refuse(g guess, wanted string) error {
	return fmt.Errorf("%s %w %s, not %s; %s", f.name, ErrForeign, g.what, wanted, g.remedy)
}

func (f File) truncated(what string, needs uint64) error {
	return fmt.Errorf("%s %w: it has %d bytes, but %s needs %d; copy or download it again",
		f.name, ErrTruncated, f.size, what, needs)
}

func image(what, driver string) guess {
	return guess{diskImage, what, "convert it with qemu-img convert -f " + driver + " -O qcow2"}
}

func packed(of family, what, command string) guess {
	return guess{of, what, "unpack it with " + command}
}

const qcow2Magic = "QFI\xfb\x00\x00\x00"

// signatures are those that the probe functions in QEMU's block/ and file(1) look for.
var signatures = []struct {
	offset int
	magic  string
	guess
}{
	{0, qcow2Magic + "\x01", image("a qcow image of version 1", "qcow")},
	{0, qcow2Magic, guess{diskImage, "a qcow2 image", "use it as a disk of format qcow2"}},
	{0, "KDMV", image("a VMDK image", "vmdk")},
	{0, "COWD", image("a VMDK image", "vmdk")},
	{0, "# Disk DescriptorFile", image("the descriptor of a VMDK image", "vmdk")},
	{0, "vhdxfile", image("a VHDX image", "vhdx")},
	{0, "conectix", image("a VHD image", "vpc")}, // a fixed VHD has this only at its end, and works as raw
	{0x40, "\x7f\x10\xda\xbe", image("a VDI image", "vdi")},
	{0, "QED\x00", image("a QED image", "qed")},
	{0, "WithoutFreeSpace", image("a Parallels image", "parallels")},
	{0, "WithouFreSpacExt", image("a Parallels image", "parallels")},
	{0, "\x1f\x8b\x08", packed(compressed, "compressed with gzip", "gunzip")},
	{0, "\xfd7zXZ\x00", packed(compressed, "compressed with xz", "unxz")},
	{0, "\x28\xb5\x2f\xfd", packed(compressed, "compressed with zstd", "unzstd")},
	{0, "\x50\x2a\x4d\x18", packed(compressed, "compressed with zstd", "unzstd")}, // by pzstd
	{0, "BZh", packed(compressed, "compressed with bzip2", "bunzip2")},
	{0, "\x04\x22\x4d\x18", packed(compressed, "compressed with lz4", "unlz4")},
	{0, "\x02\x21\x4c\x18", packed(compressed, "compressed with lz4", "unlz4")},
	{0, "\x89LZO\x00", packed(compressed, "compressed with lzop", "lzop -d")},
	{0, "PK\x03\x04", packed(archive, "a zip archive", "unzip")},
	{0, "7z\xbc\xaf\x27\x1c", packed(archive, "a 7z archive", "7z x")},
	{0, "Rar!\x1a\x07", packed(archive, "a RAR archive", "unrar x")},
	{0, "!<arch>\ndebian", packed(archive, "a Debian package", "dpkg-deb -x")},
	{0, "\xed\xab\xee\xdb", packed(archive, "an RPM package", "rpm2cpio")},
	{32, "run-singularity", guess{archive, "an Apptainer container (SIF)", "a guest needs a virtual machine's image"}},
	{0, "07070", guess{cpio, "a RAM disk (cpio)", "name it as the initrd"}},
	{0x202, "HdrS", guess{linux, "a Linux kernel", "name it as the kernel"}},
	{0x38, "ARM\x64", guess{archive, "a Linux kernel for arm64", "guests are x86-64 machines"}},
	{0, "\x7fELF", guess{program, "a program (ELF)", "name the right file"}},
}

var (
	htmlForm = regexp.MustCompile(`(?i)<(!doctype html|html|head|body)\b`)
	// imageNameForm matches the first member of a tar archive that wraps a disk image.
	imageNameForm = regexp.MustCompile(`^[^\x00]*(\.(raw|img|qcow2|vmdk|vhdx?|vdi)|metadata\.json|Vagrantfile)\x00`)
	ovfNameForm   = regexp.MustCompile(`^[^\x00]*\.ovf\x00`)
)

func (f File) guess() guess {
	if f.size == 0 {
		return guess{noContent, "empty", "copy or download it again"}
	}
	if f.has(257, "ustar") {
		switch {
		case ovfNameForm.Match(f.head):
			return packed(archive, "an OVA appliance (tar)", "tar -xf, and convert its disk with qemu-img convert")
		case imageNameForm.Match(f.head):
			return packed(archive, "a tar archive with a disk image", "tar -xf")
		}
		return packed(tarball, "a tar archive", "tar -xf")
	}
	for _, s := range signatures {
		if f.has(s.offset, s.magic) {
			return s.guess
		}
	}
	return f.guessText()
}

func (f File) guessText() guess {
	const download = "download the file itself again, for example with curl -fL"
	start := strings.TrimSpace(strings.TrimPrefix(string(f.head[:min(len(f.head), 1024)]), "\ufeff"))
	switch {
	case f.isBinary():
		return guess{}
	case strings.HasPrefix(start, "version https://git-lfs."):
		return guess{noContent, "a Git LFS pointer", "fetch the file with git lfs pull"}
	case strings.HasPrefix(start, "/annex/objects/"):
		return guess{noContent, "a git-annex pointer", "fetch the file with git annex get"}
	case strings.HasPrefix(start, "<") && htmlForm.MatchString(start):
		return guess{noContent, "an HTML page", download}
	case f.size%sector != 0 && f.size <= headBytes && utf8.Valid(f.head):
		return guess{noContent, f.describeText(), download}
	}
	return guess{}
}

func (f File) isBinary() bool {
	return bytes.ContainsFunc(f.head, func(r rune) bool { return r < ' ' && !unicode.IsSpace(r) })
}

func (f File) describeText() string {
	line, _, _ := bytes.Cut(bytes.TrimSpace(bytes.TrimPrefix(f.head, []byte("\ufeff"))), []byte("\n"))
	return fmt.Sprintf("text that begins with %.40q", line)
}
