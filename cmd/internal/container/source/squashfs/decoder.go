package squashfs

import (
	"bytes"
	"errors"
	"io"

	"github.com/anchore/go-lzo"
	"github.com/klauspost/compress/zlib"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/ulikunitz/xz"
	"github.com/ulikunitz/xz/lzma"

	"fermata/protocol/fault"
)

// decoder unpacks a block into room, and returns its length.
type decoder func(packed, room []byte) (int, error)

const otherCompression = "make it again with mksquashfs -comp zstd"

var errFiltered = fault.WithHint(fault.New(fault.Invalid, "its Squashfs is compressed with xz and -Xbcj"),
	otherCompression)

// decoderOf knows the compressions that Linux does.
func decoderOf(compression uint16) (decoder, error) {
	const withGzip, withLZO, withXZ, withLZ4, withZstd = 1, 3, 4, 5, 6
	switch compression {
	case withGzip:
		return zlibDecoder(), nil
	case withLZO:
		return lzo.Decompress, nil
	case withXZ:
		return unpackXZ, nil
	case withLZ4:
		return lz4.UncompressBlock, nil
	case withZstd: // DecodeAll starts no goroutine, so there is nothing to close
		z, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecodeAllCapLimit(true))
		return func(packed, room []byte) (int, error) {
			plain, err := z.DecodeAll(packed, room[:0:len(room)])
			copy(room, plain)
			return len(plain), err
		}, err
	}
	return nil, fault.WithHint(fault.New(fault.Invalid, "its Squashfs has a compression that Linux cannot read"),
		otherCompression)
}

func zlibDecoder() decoder {
	var z io.ReadCloser
	return func(packed, room []byte) (_ int, err error) {
		if again, has := z.(zlib.Resetter); has {
			err = again.Reset(bytes.NewReader(packed), nil)
		} else {
			z, err = zlib.NewReader(bytes.NewReader(packed))
		}
		if err != nil {
			return 0, err
		}
		return fill(z, room)
	}
}

func unpackXZ(packed, room []byte) (int, error) {
	const flagsAt = 13 // of the first block; the lowest two bits count its other filters (.xz format, 3.1.2)
	z, err := xz.ReaderConfig{DictCap: lzma.MinDictCap, SingleStream: true}.NewReader(bytes.NewReader(packed))
	if err != nil {
		return 0, err
	}
	if len(packed) > flagsAt && packed[flagsAt]&3 != 0 {
		return 0, errFiltered
	}
	return fill(z, room)
}

// fill reads a stream to its end, where its checksum is.
func fill(from io.Reader, room []byte) (n int, err error) {
	for took := 0; err == nil; n += took {
		if n < len(room) {
			took, err = from.Read(room[n:])
		} else if took, err = from.Read(make([]byte, 1)); took > 0 {
			return 0, errDamaged
		}
	}
	if errors.Is(err, io.EOF) {
		return n, nil
	}
	return 0, err
}
