package pack

import (
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	"sync/atomic"

	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"

	"fermata/imageio/damage"
	"fermata/imageio/seal"
)

// Algorithm is the compression of a run.
type Algorithm uint8

const (
	Raw  Algorithm = 1
	S2   Algorithm = 2 // S2 block format
	Zstd Algorithm = 3 // one Zstandard frame
)

// ParseAlgorithm parses the name of a compression: s2, zstd or none.
func ParseAlgorithm(name string) (Algorithm, error) {
	switch name {
	case "s2":
		return S2, nil
	case "zstd":
		return Zstd, nil
	case "none":
		return Raw, nil
	default:
		return 0, fmt.Errorf("unknown compression %.40q; use s2, zstd or none", name)
	}
}

func (a Algorithm) String() string {
	switch a {
	case Raw:
		return "none"
	case S2:
		return "s2"
	case Zstd:
		return "zstd"
	default:
		return fmt.Sprintf("algorithm %d", uint8(a))
	}
}

// Encoded is a run that is ready to be stored.
type Encoded struct {
	Algorithm Algorithm
	RawLen    int
	Stored    []byte
	CRC       uint32
}

// runContext is the context in which runs are sealed. It does not contain the
// run's position: the ids of the objects authenticate the contents.
const runContext = "run"

// Encoder compresses runs, and encrypts them if it has a Domain.
//
// Concurrency: safe for use by several goroutines.
type Encoder struct {
	// Domain encrypts the runs; nil: they are not encrypted. Set it before the
	// first use.
	Domain *seal.Domain

	algorithm Algorithm
	zstd      *zstd.Encoder
	wasted    atomic.Bool // the last run was not worth compressing
}

// NewEncoder returns an encoder that up to workers goroutines can use at the
// same time. Additional goroutines wait.
func NewEncoder(a Algorithm, workers int) (*Encoder, error) {
	e := &Encoder{algorithm: a}
	switch a {
	case Raw, S2:
		return e, nil
	case Zstd:
		var err error
		e.zstd, err = zstd.NewWriter(nil, zstd.WithEncoderConcurrency(workers), zstd.WithEncoderLevel(zstd.SpeedFastest),
			zstd.WithEncoderCRC(false), zstd.WithWindowSize(MaxRunBytes))
		if err != nil {
			return nil, fmt.Errorf("set up zstd: %w", err)
		}
		return e, nil
	default:
		return nil, fmt.Errorf("unknown compression: %s", a)
	}
}

// MaxStoredLen returns the size of a buffer that is large enough for Encode.
func MaxStoredLen(rawLen int) int { return s2.MaxEncodedLen(rawLen) + seal.Overhead }

// worthwhile is the smallest gain, as a fraction of the run, that justifies
// decompression by every reader.
const worthwhile = 16 // 1/16

// Encode compresses and encrypts raw. The result is in buf. If compression gains
// too little and the run is not encrypted, the result is raw itself. So change
// neither of them while the result is in use.
func (e *Encoder) Encode(buf, raw []byte) (Encoded, error) {
	enc := Encoded{Algorithm: e.algorithm, RawLen: len(raw)}
	room := buf[:cap(buf)]
	if e.Domain != nil {
		room = room[min(len(room), seal.SaltBytes):] // leave room to encrypt in place
	}
	if e.algorithm != Raw && e.promises(room, raw) {
		enc.Stored = e.compress(room, raw)
	}
	wasted := enc.Stored == nil || len(enc.Stored) > len(raw)-len(raw)/worthwhile
	if e.wasted.Store(wasted); wasted {
		enc.Algorithm, enc.Stored = Raw, raw
	}
	if e.Domain != nil {
		var err error
		if enc.Stored, err = e.Domain.Seal(buf, enc.Stored, runContext); err != nil {
			return Encoded{}, err
		}
	}
	enc.CRC = checksum(enc.Stored)
	return enc, nil
}

// compress returns the compressed form of raw, in room if that is large enough.
func (e *Encoder) compress(room, raw []byte) []byte {
	if e.algorithm == Zstd {
		return e.zstd.EncodeAll(raw, room[:0])
	}
	return s2.Encode(room, raw)
}

// checksum returns the CRC-32C of data, for which processors have an
// instruction. MakeTable returns a shared table.
func checksum(data []byte) uint32 { return crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli)) }

// Decoder decrypts runs, if it has a Domain, and decompresses them.
//
// Concurrency: safe for use by several goroutines.
type Decoder struct {
	// Domain decrypts the runs; nil: they are not encrypted. Set it before the
	// first use.
	Domain *seal.Domain

	once sync.Once
	zstd *zstd.Decoder // set by once
	err  error         // set by once
}

// Decode returns the raw bytes of a run. They are in buf if that is large
// enough, or in stored. If the run is encrypted, Decode overwrites stored.
//
// On error: damage that does not name the run; callers add its name.
func (d *Decoder) Decode(buf []byte, run Run, stored []byte) ([]byte, error) {
	if len(stored) != int(run.StoredLen) || run.RawLen > MaxRunBytes {
		return nil, fmt.Errorf("%d stored bytes, want %d; %d raw bytes, limit %d: %w", len(stored), run.StoredLen, run.RawLen, MaxRunBytes, damage.ErrCorrupt)
	}
	if checksum(stored) != run.CRC {
		return nil, fmt.Errorf("wrong checksum: %w", damage.ErrCorrupt)
	}
	if d.Domain != nil {
		var err error
		if stored, err = d.Domain.Open(stored, runContext); err != nil {
			return nil, errors.Join(damage.ErrCorrupt, err)
		}
	}
	raw, err := d.decompress(buf, run, stored)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", run.Algorithm, errors.Join(damage.ErrCorrupt, err))
	}
	if len(raw) != int(run.RawLen) {
		return nil, fmt.Errorf("decompressed to %d bytes, want %d: %w", len(raw), run.RawLen, damage.ErrCorrupt)
	}
	return raw, nil
}

func (d *Decoder) decompress(buf []byte, run Run, stored []byte) ([]byte, error) {
	switch run.Algorithm {
	case Raw:
		return stored, nil
	case S2:
		n, err := s2.DecodedLen(stored)
		if err != nil {
			return nil, err
		}
		if n != int(run.RawLen) { // before s2 allocates the length that the block claims
			return nil, fmt.Errorf("claims %d bytes, want %d", n, run.RawLen)
		}
		if cap(buf) < n {
			buf = make([]byte, n)
		}
		return s2.Decode(buf[:n], stored)
	case Zstd:
		d.once.Do(func() {
			d.zstd, d.err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(MaxRunBytes), zstd.WithDecoderMaxWindow(MaxRunBytes))
		})
		if d.err != nil {
			return nil, d.err
		}
		return d.zstd.DecodeAll(stored, buf[:0])
	default:
		return nil, errors.New("unknown")
	}
}
