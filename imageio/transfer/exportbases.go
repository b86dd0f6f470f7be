package transfer

import (
	"bytes"
	"context"
	"fmt"

	"fermata/imageio/basefile"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
)

// ExportBases says how an export carries the base images outside the repository.
type ExportBases struct {
	// Discarded promises that nobody gets the stream if Export fails. Otherwise Export reads each file twice, and
	// verifies it before it writes anything: a forged manifest could name any file of this machine.
	Discarded bool
	// Verifying is called with the number of bytes that the first reading has done, and Progress with those that
	// have been exported. Both may be nil.
	Verifying, Progress func(done, total int64)
}

// zeroBlock is the smallest run of zeros that an export leaves out of a base image. Compression shrinks the others.
const zeroBlock = 64 << 10

// baseSource reads the base images of one checkpoint.
type baseSource struct {
	finder basefile.Finder
	opt    ExportBases
	files  []basefile.File // each with a path at which the finder opens it
	total  int64           // of their sizes
}

// findBases finds the base images of m on this machine.
//
// On error: basefile.ErrUnusable names the file.
func findBases(ctx context.Context, finder basefile.Finder, m *manifest.Manifest, opt ExportBases,
) (_ *baseSource, err error) {
	s := &baseSource{finder: finder, opt: opt}
	if s.total, err = sizeOfBases(Bases(m)); err != nil {
		return nil, err
	}
	var before int64
	for _, copies := range copiesOfBases(m) {
		f, err := s.choose(ctx, copies, progressFrom(before, s.total, opt.Verifying))
		if err != nil {
			return nil, err
		}
		s.files, before = append(s.files, f), before+f.Size
	}
	return s, nil
}

// progressFrom reports the progress within one file as that of all files. report may be nil.
func progressFrom(before, total int64, report func(done, total int64)) func(done int64) {
	if report == nil {
		return func(int64) {}
	}
	return func(done int64) { report(before+done, total) }
}

// choose returns the first of several paths of one content that this machine can use.
func (s *baseSource) choose(ctx context.Context, copies []basefile.File, progress func(done int64),
) (f basefile.File, err error) {
	if err := s.finder.Find(ctx, copies[0]); err != nil {
		return f, unusable(ctx, copies[0], err)
	}
	for _, f = range copies {
		if s.opt.Discarded && len(copies) == 1 {
			err = s.opens(ctx, f)
		} else {
			err = s.read(ctx, f, progress, func(piece) error { return nil })
		}
		if err == nil {
			break
		}
	}
	return f, err
}

func (s *baseSource) opens(ctx context.Context, f basefile.File) error {
	r, err := s.finder.Open(ctx, f)
	if err != nil {
		return unusable(ctx, f, err)
	}
	r.Close()
	return nil
}

// unusable blames f for an error, unless ctx is its cause.
func unusable(ctx context.Context, f basefile.File, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return f.Unusable(err)
}

// read calls take with the pieces of a file, and then checks that they had the expected content.
func (s *baseSource) read(ctx context.Context, f basefile.File, progress func(done int64), take func(piece) error,
) error {
	r, err := s.finder.Open(ctx, f)
	if err != nil {
		return unusable(ctx, f, err)
	}
	defer r.Close()
	sum, buf := newBaseDigest(progress), make([]byte, pack.MaxRunBytes)
	for sum.done < f.Size {
		offset, err := r.NextData(ctx, sum.done, f.Size)
		if err != nil {
			return unusable(ctx, f, err)
		}
		p := piece{offset, buf[:min(int64(len(buf)), f.Size-offset)]}
		if err := r.ReadAt(ctx, p.data, offset); err != nil {
			return unusable(ctx, f, err)
		}
		if err := sum.add(ctx, p); err != nil {
			return err
		}
		if err := take(p); err != nil {
			return err
		}
	}
	ok, err := sum.matches(ctx, f)
	if err == nil && !ok {
		err = f.Unusable(fmt.Errorf("%w; put the original file back", basefile.ErrChanged))
	}
	return err
}

// export writes all files. A file gets its last frame only after it has been verified.
func (s *baseSource) export(ctx context.Context, x *exporter) error {
	var before int64
	zeros := make([]byte, zeroBlock)
	for _, f := range s.files {
		err := s.read(ctx, f, progressFrom(before, s.total, s.opt.Progress), func(p piece) error {
			for _, part := range p.without(zeros) {
				body, err := part.encode(x.encoder, x.compressed)
				if err == nil {
					err = x.frame(pieceKind(), body)
				}
				if err != nil {
					return err
				}
			}
			return nil
		})
		if err == nil {
			err = x.frame(baseEndKind(), f.SHA256[:])
		}
		if err != nil {
			return err
		}
		before += f.Size
	}
	return nil
}

// without returns the parts of p between the blocks that equal zeros.
func (p piece) without(zeros []byte) (parts []piece) {
	begin := 0
	cut := func(end int) {
		if end > begin {
			parts = append(parts, piece{p.offset + int64(begin), p.data[begin:end]})
		}
	}
	for at := 0; at < len(p.data); at += len(zeros) {
		if bytes.HasPrefix(zeros, p.data[at:min(at+len(zeros), len(p.data))]) {
			cut(at)
			begin = at + len(zeros)
		}
	}
	cut(len(p.data))
	return parts
}
