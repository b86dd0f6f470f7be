package spill

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"reflect"
	"sync"
	"sync/atomic"
)

const (
	tagBytes   = 16
	nonceBytes = 12
	// alignment suits direct I/O on every disk.
	alignment = 4096
)

// proof is the checksum or GCM tag of a piece. The repository hashes pages only after they have been read back, so no
// later check would notice damage.
type proof struct {
	crc    uint32
	number uint64 // from which the nonce is made; 0: the piece is not encrypted
	tag    [tagBytes]byte
}

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	errDamaged = errors.New("the disk has returned other bytes than it was given")
)

func checksum(data []byte) proof { return proof{crc: crc32.Checksum(data, castagnoli)} }

// sealer encrypts with AES-GCM, and a random key that never leaves the process.
type sealer struct {
	aead   cipher.AEAD
	pieces atomic.Uint64
}

func newSealer() *sealer {
	var key [32]byte
	_, _ = rand.Read(key[:])          // it does not return errors
	block, _ := aes.NewCipher(key[:]) // it fails only for other sizes
	aead, _ := cipher.NewGCM(block)   // the same
	return &sealer{aead: aead}
}

func nonceOf(number uint64) []byte {
	nonce := make([]byte, nonceBytes)
	binary.LittleEndian.PutUint64(nonce, number)
	return nonce
}

func (s *sealer) encrypt(into *Buffer, data []byte) proof {
	p := proof{number: s.pieces.Add(1)}
	copy(p.tag[:], s.aead.Seal(into.room[:0], nonceOf(p.number), data, nil)[PieceBytes:])
	return p
}

// verify checks a piece, and decrypts it in place.
func (s *sealer) verify(b *Buffer, p proof) error {
	if p.number == 0 {
		if checksum(b.Bytes()) != p {
			return errDamaged
		}
		return nil
	}
	if _, err := s.aead.Open(b.room[:0], nonceOf(p.number), append(b.room[:PieceBytes], p.tag[:]...), nil); err != nil {
		return errDamaged
	}
	return nil
}

// Buffer is memory for a piece and its tag, aligned for direct I/O.
type Buffer struct{ room []byte }

var idleBuffers = sync.Pool{New: func() any {
	room := make([]byte, PieceBytes+tagBytes+alignment)
	return &Buffer{room[-reflect.ValueOf(room).Pointer()%alignment:]} // Go does not move objects on the heap
}}

func newBuffer() *Buffer { return idleBuffers.Get().(*Buffer) }

// Bytes returns the piece. It is valid until Release.
func (b *Buffer) Bytes() []byte { return b.room[:PieceBytes] }

// Release lets others use the memory.
func (b *Buffer) Release() { idleBuffers.Put(b) }
