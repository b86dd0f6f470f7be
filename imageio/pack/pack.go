// Package pack writes and reads packs: large append-only files that contain objects. A pack
// describes its own contents, so every index can be rebuilt.
//
//	+--------+---------+-----+---------+---------+--------+
//	| header | run 0   |  …  | run r-1 | trailer | footer |
//	+--------+---------+-----+---------+---------+--------+
//
// The header is a frame that names the cluster, epoch and node that made the pack. A run is
// a series of objects that are compressed together. The trailer contains a copy of the
// header, and tables of the runs and objects. The footer is at the end of the file and
// locates the trailer:
//
//	trailer                                   footer
//	u32  length of the header                 8 B  "FMPKFOOT"
//	     header, as at the beginning          u32  version
//	u32  runs                                 u32  0
//	u32  objects                              u64  offset of the trailer
//	     runs × 16 B:                         u64  length of the trailer
//	       u32 stored length                  32 B sha-256 of the trailer and
//	       u32 raw length                          the 32 B of footer before
//	       u32 CRC-32C of the stored bytes
//	       u16 objects in the run
//	       u8  algorithm
//	       u8  0
//	     objects × 36 B:
//	       32 B id
//	       u24 length, u8 kind
//
// There are no gaps between runs, nor between the objects of a run, so a reader computes
// offsets by adding lengths. Numbers are little-endian. In an encrypted pack (version 2),
// each run is sealed, and so are the tables after the header in the trailer. Versions 3
// and 4 are the same for a reference pack; see Reference.
//
// A pack gets its final name only after all of it is durable. Only Writer.Finalise gives a
// pack its final name.
package pack

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"

	"fermata/imageio/frame"
	"fermata/imageio/object"
	"fermata/imageio/seal"
)

// Limits of the format. They limit the memory that a trailer can make a reader allocate.
const (
	// MaxRunBytes is the maximum length of a run before compression, and so the
	// cost of reading one object. The largest object, a root, fits in a run.
	MaxRunBytes = 1 << 20
	// MaxRuns and MaxObjects limit the trailer to about 11 MiB. 262,144 pages are
	// 1 GiB before compression.
	MaxRuns    = 1 << 16
	MaxObjects = 1 << 18
	// maxObjectsInRun is the largest value of the u16. The smallest object has 41
	// bytes.
	maxObjectsInRun = 1<<16 - 1

	plainVersion  = 1
	sealedVersion = 2
	runEntryLen   = 16
	objEntryLen   = 36
	footerHeadLen = 32
	footerLen     = footerHeadLen + 32
	maxTrailerLen = 4 + maxHeaderLen + 8 + MaxRuns*runEntryLen + MaxObjects*objEntryLen + seal.Overhead
)

// ID identifies a pack. It is random, so no two writers choose the same ID.
type ID [16]byte

// NewID reads an ID from random; nil means crypto/rand.
func NewID(random io.Reader) (ID, error) {
	var id ID
	if random == nil {
		random = rand.Reader
	}
	if _, err := io.ReadFull(random, id[:]); err != nil {
		return ID{}, fmt.Errorf("generate a pack id: %w", err)
	}
	return id, nil
}

// ParseID parses the hexadecimal form of an ID. It accepts lower case only,
// because the text becomes part of a path.
func ParseID(s string) (ID, error) {
	var id ID
	if len(s) != 2*len(id) {
		return ID{}, fmt.Errorf("pack id %.80q: %d characters, want %d", s, len(s), 2*len(id))
	}
	if _, err := hex.Decode(id[:], []byte(s)); err != nil {
		return ID{}, fmt.Errorf("pack id %q: %w", s, err)
	}
	if id.String() != s {
		return ID{}, fmt.Errorf("pack id %q: must be in lower case", s)
	}
	return id, nil
}

func (id ID) String() string { return hex.EncodeToString(id[:]) }

// Header identifies a pack and the round that made it.
type Header struct {
	ID         ID     `json:"id"`
	Repository string `json:"repository"`
	Cluster    string `json:"cluster"`
	Epoch      uint64 `json:"epoch"`
	Node       string `json:"node"`
}

// MarshalText returns the hexadecimal form.
func (id ID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText parses the hexadecimal form.
func (id *ID) UnmarshalText(text []byte) error {
	parsed, err := ParseID(string(text))
	if err != nil {
		return err
	}
	*id = parsed
	return nil
}

// Run describes one run of a pack.
type Run struct {
	Offset    int64
	StoredLen uint32
	RawLen    uint32
	CRC       uint32 // CRC-32C of the stored bytes
	Algorithm Algorithm
	First     uint32 // index of its first object in the trailer
	Count     uint32 // number of its objects
}

// Object describes an object and its location in a pack.
type Object struct {
	ID     object.ID
	Kind   object.Kind
	Run    uint32
	Offset uint32 // in the run, uncompressed
	Length uint32
}

// Trailer is the table of contents of a pack.
type Trailer struct {
	Header  Header
	Runs    []Run
	Objects []Object // ordered by run and offset
	// Reference is nil except in a reference pack, which has neither Runs nor Objects.
	Reference *Reference
}

// headerKind is the frame of the header. Its body is JSON, because a pack has
// only one.
func headerKind() frame.Kind {
	return frame.Kind{Name: "pack header", Magic: [8]byte{'F', 'M', 'P', 'K', 'H', 'E', 'A', 'D'}, Version: 1, MaxBody: maxHeaderBody}
}

const (
	// maxHeaderBody leaves room for the longest names, 63 bytes for the cluster
	// and 255 for the node, with every character escaped.
	maxHeaderBody = 4096
	maxHeaderLen  = maxHeaderBody + frame.Overhead
)

var errTooLarge = errors.New("too many runs or objects, or a run that is too large")
