package transfer

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash"
	"slices"

	"fermata/imageio/basefile"
	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
)

// carryingKind is the first frame of an export that carries base images. Its version makes a reader that would not
// know them refuse the export before it stores anything.
func carryingKind() frame.Kind {
	k := exportKind()
	k.Version = 2
	return k
}

func pieceKind() frame.Kind {
	return frame.Kind{
		Name: "piece of a base image", Magic: [8]byte([]byte("FMEXPBAS")), Version: 1,
		MaxBody: pieceHead + pack.MaxRunBytes,
	}
}

func baseEndKind() frame.Kind {
	return frame.Kind{Name: "end of a base image", Magic: [8]byte([]byte("FMEXPEOF")), Version: 1, MaxBody: sha256.Size}
}

// pieceHead is the length of u64 offset, u32 raw length, u32 CRC-32C and u8 algorithm.
const pieceHead = 17

// Bases returns the files outside the repository that the disks of a checkpoint need, in the order of the manifest.
// Each content occurs once, with its first path.
func Bases(m *manifest.Manifest) (files []basefile.File) {
	for _, copies := range copiesOfBases(m) {
		files = append(files, copies[0])
	}
	return files
}

// copiesOfBases is like Bases, but returns each content with all its paths.
func copiesOfBases(m *manifest.Manifest) (all [][]basefile.File) {
	index := map[basefile.File]int{} // by a file without its path
	for _, g := range m.Guests {
		for _, listed := range g.Files {
			f := basefile.File{Size: int64(listed.SizeBytes)}
			_, _ = hex.Decode(f.SHA256[:], []byte(listed.SHA256)) // the manifest is valid
			i, ok := index[f]
			if !ok {
				i, index[f], all = len(all), len(all), append(all, nil)
			}
			if f.Path = listed.Path; !slices.Contains(all[i], f) {
				all[i] = append(all[i], f)
			}
		}
	}
	return all
}

// sizeOfBases returns the size of all files together.
//
// On error: damage, if one is larger than an image can be.
func sizeOfBases(files []basefile.File) (total int64, err error) {
	for _, f := range files {
		if f.Size < 0 || f.Size > object.MaxImageBytes {
			return 0, damage.New("manifest", fmt.Errorf("%s exceeds the limit of %d bytes", f, object.MaxImageBytes))
		}
		total += f.Size
	}
	return total, nil
}

// piece is a part of a base image. What no piece covers is zeros.
type piece struct {
	offset int64
	data   []byte
}

// encode returns the body of the piece's frame. It compresses into buf.
func (p piece) encode(encoder *pack.Encoder, buf []byte) ([]byte, error) {
	enc, err := encoder.Encode(buf, p.data)
	if err != nil {
		return nil, err
	}
	body := binary.LittleEndian.AppendUint64(make([]byte, 0, pieceHead+len(enc.Stored)), uint64(p.offset))
	body = binary.LittleEndian.AppendUint32(body, uint32(enc.RawLen))
	body = binary.LittleEndian.AppendUint32(body, enc.CRC)
	return append(append(body, byte(enc.Algorithm)), enc.Stored...), nil
}

// decodePiece returns a piece that is not empty, and lies between the offsets from and to. Its data is in buf or
// in body.
//
// On error: damage.
func decodePiece(decoder *pack.Decoder, body, buf []byte, from, to int64) (piece, error) {
	name := pieceKind().Name
	if len(body) < pieceHead {
		return piece{}, damage.New(name, fmt.Errorf("only %d bytes long", len(body)))
	}
	offset, stored := int64(binary.LittleEndian.Uint64(body)), body[pieceHead:]
	run := pack.Run{
		StoredLen: uint32(len(stored)), RawLen: binary.LittleEndian.Uint32(body[8:]),
		CRC: binary.LittleEndian.Uint32(body[12:]), Algorithm: pack.Algorithm(body[16]),
	}
	if run.RawLen == 0 || offset < from || offset > to-int64(run.RawLen) {
		return piece{}, damage.New(name,
			fmt.Errorf("%d bytes at offset %d, want some between %d and %d", run.RawLen, offset, from, to))
	}
	data, err := decoder.Decode(buf, run, stored)
	if err != nil {
		return piece{}, damage.New(name, err)
	}
	return piece{offset, data}, nil
}

// baseDigest computes the SHA-256 of a file from its pieces.
type baseDigest struct {
	hash     hash.Hash
	done     int64 // the end of the last piece
	zeros    []byte
	progress func(done int64)
}

func newBaseDigest(progress func(done int64)) *baseDigest {
	return &baseDigest{hash: sha256.New(), zeros: make([]byte, pack.MaxRunBytes), progress: progress}
}

// add hashes a piece, and the zeros between the last one and it.
func (d *baseDigest) add(ctx context.Context, p piece) error {
	for d.done < p.offset && ctx.Err() == nil {
		d.write(d.zeros[:min(int64(len(d.zeros)), p.offset-d.done)])
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	d.write(p.data)
	return nil
}

func (d *baseDigest) write(data []byte) {
	d.hash.Write(data)
	d.done += int64(len(data))
	d.progress(d.done)
}

// matches reports whether the pieces were those of f.
func (d *baseDigest) matches(ctx context.Context, f basefile.File) (bool, error) {
	err := d.add(ctx, piece{offset: f.Size})
	return err == nil && bytes.Equal(d.hash.Sum(nil), f.SHA256[:]), err
}
