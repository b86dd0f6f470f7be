package devstate

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"fermata/vmm"
)

// Savers return device state as a record:
//
//	0        8         12       16       24        28          a         b          b+n      b+n+32
//	+--------+---------+--------+--------+---------+-----------+---------+----------+---------+
//	| magic  | version | method | n      | blocks  | directory | blocks' | stream   | sha-256 |
//	| 8 B    | u32 LE  | u32 LE | u64 LE | u32 LE  |           | bytes   | n bytes  | 32 B    |
//	+--------+---------+--------+--------+---------+-----------+---------+----------+---------+
//
// The stream is QEMU's own migration stream. method states how it was obtained, which
// determines how the receiving QEMU must be configured. The blocks are the machine's RAM
// blocks that are not in vmm.Machine.Memory: firmware, ROMs and ACPI tables. The
// directory has one entry for each, in the order of their bytes:
//
//	size u64 LE, a multiple of the page size; CRC-32C of its bytes u32 LE; length of the name u8; name
//
// Zeros follow up to the next page boundary. Blocks and stream thus begin on a page
// boundary, and a repository can deduplicate firmware. The digest covers the record
// without the blocks' bytes, which are covered by the cheaper checksums in the
// directory.
//
// Version 1 has neither blocks nor directory; the stream follows n directly. Decoders
// reject unknown versions and methods.
const (
	recordMagic   = "FMTADEVS"
	recordVersion = 2
	recordHeader  = 28
	recordDigest  = sha256.Size

	recordVersion1 = 1
	recordHeader1  = 24

	// maxStream limits the stream regardless of the guest's RAM. A guest with 255
	// vCPUs and 28 devices needs about 4 MiB.
	maxStream = 64 << 20
	// maxBlocks and maxBlockBytes limit the firmware in a record. The largest firmware
	// takes 16 MiB, and each device may have a ROM.
	maxBlocks     = 1024
	maxBlockBytes = 64 << 20
)

const pageSize = 4096

// recordMethod states in a record how its stream was obtained.
type recordMethod uint32

const (
	methodXen     recordMethod = 1
	methodMigrate recordMethod = 2
)

// deviceState is the content of a record.
type deviceState struct {
	method recordMethod
	blocks []blockBytes // empty in version 1
	stream []byte
}

// blockBytes is the content of a RAM block.
type blockBytes struct {
	name string
	data []byte
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// encode encodes a state as a record. It reuses the memory of room if that is large enough.
// The caller must not use room again.
func (s deviceState) encode(room []byte) []byte {
	size := recordHeader
	for _, b := range s.blocks {
		size += 13 + len(b.name)
	}
	body := wholePages(size)
	for _, b := range s.blocks {
		body += len(b.data)
	}
	b := slices.Grow(room[:0], body+len(s.stream)+recordDigest)
	b = append(b, recordMagic...)
	b = binary.LittleEndian.AppendUint32(b, recordVersion)
	b = binary.LittleEndian.AppendUint32(b, uint32(s.method))
	b = binary.LittleEndian.AppendUint64(b, uint64(len(s.stream)))
	b = binary.LittleEndian.AppendUint32(b, uint32(len(s.blocks)))
	for _, bl := range s.blocks {
		b = binary.LittleEndian.AppendUint64(b, uint64(len(bl.data)))
		b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(bl.data, castagnoli))
		b = append(b, byte(len(bl.name)))
		b = append(b, bl.name...)
	}
	b = append(b, make([]byte, wholePages(len(b))-len(b))...)
	sum := sha256.New()
	sum.Write(b)
	for _, bl := range s.blocks {
		b = append(b, bl.data...)
	}
	sum.Write(s.stream)
	b = append(b, s.stream...)
	return sum.Sum(b)
}

func wholePages(n int) int { return (n + pageSize - 1) / pageSize * pageSize }

// decodeRecord checks a complete record and returns its content, which refers to the
// memory of b. It accepts any input, and returns vmm.ErrCorrupt for invalid records.
func decodeRecord(b []byte) (deviceState, error) {
	s, err := decodeUnchecked(b)
	if err != nil {
		return deviceState{}, fmt.Errorf("%w: %w", vmm.ErrCorrupt, err)
	}
	return s, nil
}

func decodeUnchecked(b []byte) (s deviceState, err error) {
	if len(b) < recordHeader1+recordDigest {
		return s, fmt.Errorf("%d bytes are too short for a record", len(b))
	}
	if string(b[:len(recordMagic)]) != recordMagic {
		return s, fmt.Errorf("magic is %q, want %q", b[:len(recordMagic)], recordMagic)
	}
	s.method = recordMethod(binary.LittleEndian.Uint32(b[12:]))
	if s.method != methodXen && s.method != methodMigrate {
		return s, fmt.Errorf("unknown method %d", s.method)
	}
	n := binary.LittleEndian.Uint64(b[16:])
	if n > maxStream {
		return s, fmt.Errorf("stream of %d bytes exceeds the limit of %d", n, maxStream)
	}
	body := recordHeader1 // end of the part before the blocks, which the digest covers
	switch v := binary.LittleEndian.Uint32(b[8:]); v {
	case recordVersion1:
	case recordVersion:
		if body, err = s.decodeBlocks(b); err != nil {
			return s, err
		}
	default:
		return s, fmt.Errorf("version %d, but this program supports only up to %d", v, recordVersion)
	}
	begin := body
	for _, bl := range s.blocks {
		begin += len(bl.data)
	}
	if uint64(len(b)-begin) != n+recordDigest {
		return s, fmt.Errorf("stream of %d bytes does not fit a record of %d", n, len(b))
	}
	s.stream = b[begin:][:n]
	sum := sha256.New()
	sum.Write(b[:body])
	sum.Write(s.stream)
	if !bytes.Equal(sum.Sum(nil), b[begin+int(n):]) {
		return s, errors.New("digest does not match")
	}
	return s, nil
}

// decodeBlocks decodes the directory and the blocks behind it. It returns the position
// of the first block. On success, b has room for all blocks and a digest.
func (s *deviceState) decodeBlocks(b []byte) (body int, err error) {
	if len(b) < recordHeader+recordDigest {
		return 0, fmt.Errorf("%d bytes are too short for a record", len(b))
	}
	count := binary.LittleEndian.Uint32(b[24:])
	if count > maxBlocks {
		return 0, fmt.Errorf("%d blocks exceed the limit of %d", count, maxBlocks)
	}
	type entry struct {
		name string
		size int
		crc  uint32
	}
	var entries []entry
	at, total := recordHeader, 0
	for range count {
		if len(b)-at < 13 || len(b)-at-13 < int(b[at+12]) {
			return 0, errors.New("directory is truncated")
		}
		size := binary.LittleEndian.Uint64(b[at:])
		if size == 0 || size%pageSize != 0 || size > maxBlockBytes-uint64(total) {
			return 0, fmt.Errorf("invalid size of a memory block, %d bytes", size)
		}
		name := string(b[at+13:][:b[at+12]])
		if name == "" {
			return 0, errors.New("memory block without a name")
		}
		entries = append(entries, entry{name, int(size), binary.LittleEndian.Uint32(b[at+8:])})
		total += int(size)
		at += 13 + len(name)
	}
	body = wholePages(at)
	if len(b) < body+total+recordDigest {
		return 0, errors.New("memory blocks are truncated")
	}
	if len(bytes.Trim(b[at:body], "\x00")) > 0 {
		return 0, errors.New("padding after the directory is not zero")
	}
	from := body
	for _, e := range entries {
		data := b[from:][:e.size]
		if crc32.Checksum(data, castagnoli) != e.crc {
			return 0, fmt.Errorf("memory block %s: checksum does not match", e.name)
		}
		s.blocks = append(s.blocks, blockBytes{e.name, data})
		from += e.size
	}
	return body, nil
}
