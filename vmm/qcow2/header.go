// Package qcow2 reads the headers of qcow2 disk images, so that we can check an
// untrusted image before QEMU opens it. It also writes overlays: images that hold a part
// of a disk, above a backing file with the rest. A Reader reads the disk in an image.
//
// A header can name other files on the host: a backing file, which QEMU reads, and an
// external data file, which QEMU reads and writes. The author of the image chooses
// these paths. This package never opens them.
//
// Source of the format: docs/interop/qcow2.txt in QEMU.
package qcow2

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
)

// Errors of this package, for errors.Is.
var (
	// ErrCorrupt: the bytes are not a valid qcow2 header.
	ErrCorrupt = errors.New("invalid qcow2 header")
	// ErrRefused: the image uses a feature that Fermata does not allow.
	ErrRefused = errors.New("qcow2 image refused")
)

// Header contains the fields of an image's header that determine on which files the
// image depends.
type Header struct {
	Version       uint32
	Size          uint64 // size of the disk that the guest sees, bytes
	Backing       string // path of the backing file as it is in the header; empty if there is none
	BackingFormat string // empty if the header does not contain it
	DataFile      string // path of the external data file from the header extension
	Encryption    uint32 // crypt_method; 0 means no encryption
	Incompatible  uint64 // bits of the features that a reader must support
}

// Bits of Header.Incompatible.
const (
	featureDirty       = 1 << 0 // reference counts are stale; QEMU repairs them
	featureCorrupt     = 1 << 1
	featureDataFile    = 1 << 2
	featureCompression = 1 << 3 // compressed clusters use zstd
	featureExtendedL2  = 1 << 4

	allowedFeatures = featureDirty | featureCompression | featureExtendedL2
)

const (
	magic = "QFI\xfb"

	headerV2 = 72  // size of a header of version 2, bytes
	headerV3 = 104 // minimum size of a header of version 3, bytes

	minClusterBits, maxClusterBits = 9, 21 // 512 bytes to 2 MiB (block/qcow2.h)

	maxBacking = 1023 // maximum length of a backing file's path, bytes
)

// Types of header extensions.
const (
	extensionEnd           = 0
	extensionBackingFormat = 0xe2792aca
	extensionDataFile      = 0x44415441
	extensionEncryption    = 0x0537be77
)

// MaxHeaderBytes is how far into a file Read reads at most.
const MaxHeaderBytes = 1 << maxClusterBits

// Read decodes the header at the beginning of r. It reads at most one cluster. The
// error wraps ErrCorrupt if the header is invalid.
func Read(r io.ReaderAt) (Header, error) {
	fixed := make([]byte, headerV3)
	n, err := r.ReadAt(fixed, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return Header{}, fmt.Errorf("read qcow2 header: %w", err)
	}
	bits, err := clusterBits(fixed[:n])
	if err != nil {
		return Header{}, err
	}
	cluster := make([]byte, 1<<bits)
	n, err = r.ReadAt(cluster, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return Header{}, fmt.Errorf("read qcow2 header: %w", err)
	}
	return decode(cluster[:n], 1<<bits)
}

// HasMagic reports whether b begins like a qcow2 image.
func HasMagic(b []byte) bool { return len(b) >= len(magic) && string(b[:len(magic)]) == magic }

// clusterBits returns the binary logarithm of the image's cluster size.
func clusterBits(b []byte) (uint32, error) {
	if len(b) < headerV2 || !HasMagic(b) {
		return 0, fmt.Errorf("%w: the file is too short or does not begin with %q", ErrCorrupt, magic)
	}
	bits := binary.BigEndian.Uint32(b[20:])
	if bits < minClusterBits || bits > maxClusterBits {
		return 0, fmt.Errorf("%w: cluster size of 2^%d bytes, want 2^%d to 2^%d", ErrCorrupt, bits, minClusterBits, maxClusterBits)
	}
	return bits, nil
}

// decode decodes the header in b, the first cluster. b is shorter than clusterSize if the
// file is.
func decode(b []byte, clusterSize int) (Header, error) {
	h := Header{
		Version:    binary.BigEndian.Uint32(b[4:]),
		Size:       binary.BigEndian.Uint64(b[24:]),
		Encryption: binary.BigEndian.Uint32(b[32:]),
	}
	length := uint64(headerV2)
	switch h.Version {
	case 2:
	case 3:
		if len(b) < headerV3 {
			return Header{}, fmt.Errorf("%w: the file has only %d bytes", ErrCorrupt, len(b))
		}
		h.Incompatible = binary.BigEndian.Uint64(b[72:])
		length = uint64(binary.BigEndian.Uint32(b[100:]))
		if length < headerV3 || length > uint64(len(b)) || length%8 != 0 {
			return Header{}, fmt.Errorf("%w: impossible header length of %d bytes", ErrCorrupt, length)
		}
	default:
		return Header{}, fmt.Errorf("%w: version %d, want 2 or 3", ErrCorrupt, h.Version)
	}
	end, err := h.readBacking(b, length, clusterSize)
	if err != nil {
		return Header{}, err
	}
	if err := h.readExtensions(b[length:end]); err != nil {
		return Header{}, err
	}
	return h, nil
}

// readBacking reads the backing file's path. The header extensions are between the header
// and that path. readBacking returns an upper limit for their end.
func (h *Header) readBacking(b []byte, length uint64, clusterSize int) (end uint64, err error) {
	offset := binary.BigEndian.Uint64(b[8:])
	size := uint64(binary.BigEndian.Uint32(b[16:]))
	if offset == 0 {
		return uint64(len(b)), nil
	}
	if offset < length || offset > uint64(clusterSize) || size > maxBacking || offset+size > uint64(len(b)) {
		return 0, fmt.Errorf("%w: impossible position of the backing file's path, %d bytes at %d", ErrCorrupt, size, offset)
	}
	h.Backing = string(b[offset : offset+size])
	if strings.ContainsRune(h.Backing, 0) {
		return 0, fmt.Errorf("%w: the path of backing file %q contains a zero byte", ErrCorrupt, h.Backing)
	}
	return offset, nil
}

// readExtensions reads the header extensions. Each consists of a type, a length and data,
// which is padded to a multiple of eight bytes.
func (h *Header) readExtensions(b []byte) error {
	for len(b) >= 8 {
		kind, size := binary.BigEndian.Uint32(b), uint64(binary.BigEndian.Uint32(b[4:]))
		b = b[8:]
		if kind == extensionEnd {
			return nil
		}
		if size > uint64(len(b)) {
			return fmt.Errorf("%w: extension %#x of %d bytes does not fit the header", ErrCorrupt, kind, size)
		}
		data := string(b[:size])
		switch kind {
		case extensionBackingFormat:
			h.BackingFormat = data
		case extensionDataFile:
			h.DataFile = data
		case extensionEncryption:
			h.Encryption = max(h.Encryption, 1)
		}
		b = b[min((size+7)&^7, uint64(len(b))):]
	}
	return nil
}

// Check returns an error that wraps ErrRefused if the image has an external data file, is
// encrypted or corrupt, or uses an unknown feature.
func (h Header) Check() error {
	switch {
	case h.Incompatible&featureDataFile != 0 || h.DataFile != "":
		return fmt.Errorf("%w: its data is in another file, %q; convert it with qemu-img convert", ErrRefused, h.DataFile)
	case h.Encryption != 0:
		return fmt.Errorf("%w: it is encrypted; convert it with qemu-img convert", ErrRefused)
	case h.Incompatible&featureCorrupt != 0:
		return fmt.Errorf("%w: QEMU has marked it as corrupt; repair it with qemu-img check -r all", ErrRefused)
	case h.Incompatible&^allowedFeatures != 0:
		return fmt.Errorf("%w: it uses unknown features, %#x", ErrRefused, h.Incompatible&^allowedFeatures)
	}
	return nil
}

// BackingPath returns the path of the backing file of the image at path. It refuses a backing file
// that is not a file, or whose format is not given as raw or qcow2.
func (h Header) BackingPath(path string) (string, error) {
	if h.BackingFormat != "raw" && h.BackingFormat != "qcow2" {
		return "", fmt.Errorf("%s has backing file %s of format %q, want raw or qcow2; set the format with: qemu-img rebase -u -F FORMAT -b %s %s",
			path, h.Backing, h.BackingFormat, h.Backing, path)
	}
	if filepath.IsAbs(h.Backing) {
		return h.Backing, nil
	}
	// If there is a colon before the first slash, QEMU takes the part before it for a protocol
	// (path_has_protocol in block.c).
	if first, _, _ := strings.Cut(h.Backing, "/"); strings.Contains(first, ":") {
		return "", fmt.Errorf("%s has backing file %s, which is not a file", path, h.Backing)
	}
	// QEMU concatenates (path_combine in block.c). Cleaning the result would drop "link/..", where the
	// kernel goes to the parent of the link's target.
	dir, _ := filepath.Split(path)
	return dir + h.Backing, nil
}
