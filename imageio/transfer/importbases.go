package transfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"fermata/imageio/basefile"
	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/sentinel"
)

var (
	// ErrHasBases says that an export carries base images, and that the caller has no place for them.
	ErrHasBases = sentinel.New("invalid", "the export carries base images")
	// ErrLacksBases says that the caller expects the base images of a checkpoint, but its export has none.
	ErrLacksBases = sentinel.New("invalid", "the export does not carry the base images that its checkpoint needs")
)

// ImportBases says what happens to the base images that an export carries.
type ImportBases struct {
	// Put stores a file, and returns when that is durable. It calls fill at most once, with a file that has only
	// zeros, and must discard that file if fill fails. If Put is nil, the files are only verified.
	Put func(f basefile.File, fill func(io.WriterAt) error) error
	// Progress is called with the number of bytes of the files that are done. It may be nil.
	Progress func(done, total int64)
}

// bases reads the base images that follow the manifest m, if the export carries them. opt may be nil.
func (in *importer) bases(ctx context.Context, m *manifest.Manifest, carried bool, opt *ImportBases) error {
	files := Bases(m)
	switch {
	case len(files) == 0, !carried && (opt == nil || opt.Put == nil):
		return nil
	case !carried:
		return ErrLacksBases
	}
	total, err := sizeOfBases(files)
	if err != nil {
		return err
	}
	if opt == nil {
		return fmt.Errorf("%w (files: %d, bytes: %d)", ErrHasBases, len(files), total)
	}
	var before int64
	for _, f := range files {
		unread := true
		fill := func(to io.WriterAt) error {
			unread = false
			return in.base(ctx, f, to, progressFrom(before, total, opt.Progress))
		}
		if opt.Put != nil {
			err = opt.Put(f, fill)
		}
		if err == nil && unread {
			err = fill(nowhere{})
		}
		if err != nil {
			return fmt.Errorf("%s: %w", f, err)
		}
		before += f.Size
	}
	return nil
}

// base writes the pieces of one file, and then checks that they had the content that the manifest names.
func (in *importer) base(ctx context.Context, f basefile.File, to io.WriterAt, progress func(done int64)) error {
	sum, buf := newBaseDigest(progress), make([]byte, pack.MaxRunBytes)
	for {
		body, kind, err := in.next(pieceKind(), baseEndKind())
		if err != nil {
			return err
		}
		if kind.Magic == baseEndKind().Magic {
			ok, err := sum.matches(ctx, f)
			if err == nil && (!ok || !bytes.Equal(body, f.SHA256[:])) {
				err = damage.New(kind.Name, errors.New("the export has other content"))
			}
			return err
		}
		p, err := decodePiece(&in.decoder, body, buf, sum.done, f.Size)
		if err == nil {
			err = sum.add(ctx, p)
		}
		if err == nil {
			_, err = to.WriteAt(p.data, p.offset)
		}
		if err != nil {
			return err
		}
	}
}

// nowhere discards what is written to it.
type nowhere struct{}

func (nowhere) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }
