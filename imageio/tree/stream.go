package tree

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"fermata/imageio/pack"
	"fermata/imageio/vfs"
)

const (
	// readsAhead is how many stretches are read while the workers verify others.
	readsAhead = 4
	// maxStretches limits the buffers of a Reader to 64 MiB. So many workers verify more than any storage delivers.
	maxStretches = 32
	// leastStretch is the size of the shortest stretch that is read in one piece.
	leastStretch = 512 << 10
)

// stretch is a series of runs that follow each other in a pack, and that fit into a vfs.Buffer.
type stretch struct {
	batches  [][]Want // one for each run
	from, to int64    // offsets in the pack; from is aligned for direct I/O
}

// Stream is like Fetch, for the wants of Pages: many objects that nobody will need again soon. It reads several
// runs at once and ahead of their use, and around the page cache if the repository's file system is set up for that.
func (rd *Reader) Stream(ctx context.Context, wants []Want, deliver func(run []byte, batch []Want) error) error {
	stretches := rd.stretchesOf(byRun(wants))
	workers := semaphore.NewWeighted(int64(rd.store.Workers()))
	var next atomic.Int64
	g, ctx := errgroup.WithContext(ctx)
	for range min(rd.store.Workers()+readsAhead, maxStretches, len(stretches)) {
		g.Go(func() error {
			f := fetcher{rd: rd}
			defer f.end()
			for i := next.Add(1) - 1; i < int64(len(stretches)); i = next.Add(1) - 1 {
				if err := f.stretch(ctx, stretches[i], workers, deliver); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return g.Wait()
}

// byRun returns the wants for each run, sorted by tag, in the order of packs and runs. Pages that follow each other
// are mostly in one run, so it sorts such series instead of single wants.
func byRun(wants []Want) [][]Want {
	order := func(a, b *Want) int {
		return cmp.Or(cmp.Compare(a.Loc.Pack, b.Loc.Pack), cmp.Compare(a.Loc.Run, b.Loc.Run))
	}
	var series [][]Want
	for len(wants) > 0 {
		n := 1
		for n < len(wants) && order(&wants[0], &wants[n]) == 0 && wants[n].Tag > wants[n-1].Tag {
			n++
		}
		series, wants = append(series, wants[:n:n]), wants[n:]
	}
	slices.SortFunc(series, func(a, b []Want) int { return order(&a[0], &b[0]) })
	var batches [][]Want
	for len(series) > 0 {
		batch, n := series[0], 1
		for n < len(series) && order(&batch[0], &series[n][0]) == 0 {
			n++
		}
		if n > 1 {
			batch = slices.Concat(series[:n]...)
			slices.SortFunc(batch, func(a, b Want) int { return cmp.Compare(a.Tag, b.Tag) })
		}
		batches, series = append(batches, batch), series[n:]
	}
	return batches
}

// stretchesOf groups the result of byRun. A run of a base image is an empty stretch of its own.
func (rd *Reader) stretchesOf(batches [][]Want) []stretch {
	var stretches []stretch
	for _, batch := range batches {
		loc := batch[0].Loc
		if rd.FileOf(loc.Pack) != nil {
			stretches = append(stretches, stretch{batches: [][]Want{batch}})
			continue
		}
		run := rd.runsOf(loc.Pack)[loc.Run]
		end := run.Offset + int64(run.StoredLen)
		if n := len(stretches); n > 0 {
			s := &stretches[n-1]
			if s.batches[0][0].Loc.Pack == loc.Pack && run.Offset == s.to && end-s.from <= vfs.BufferBytes {
				s.batches, s.to = append(s.batches, batch), end
				continue
			}
		}
		stretches = append(stretches, stretch{[][]Want{batch}, run.Offset / vfs.DirectAlign * vfs.DirectAlign, end})
	}
	return stretches
}

// stretch reads a stretch, and delivers its objects when one of workers is free.
func (f *fetcher) stretch(
	ctx context.Context, s stretch, workers *semaphore.Weighted, deliver func(run []byte, batch []Want) error,
) error {
	if size := s.to - s.from; size >= leastStretch && size <= vfs.BufferBytes {
		if err := f.rd.stretches.Acquire(ctx, 1); err != nil {
			return err
		}
		defer f.rd.stretches.Release(1)
		if buffer := f.readAhead(s); buffer != nil {
			defer buffer.Release()
			defer func() { f.ahead = ahead{} }()
		}
	}
	if err := workers.Acquire(ctx, 1); err != nil {
		return err
	}
	defer workers.Release(1)
	for _, batch := range s.batches {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := f.run(ctx, batch, deliver); err != nil {
			return err
		}
	}
	return nil
}

// readAhead sets f.ahead, and returns the buffer that holds it. After any error it returns nil. The runs are then
// read one by one, which retries, follows moved packs, and tells exactly what is lost.
func (f *fetcher) readAhead(s stretch) *vfs.Buffer {
	if f.open(s.batches[0][0].Loc.Pack) != nil {
		return nil
	}
	buffer := vfs.NewBuffer()
	aligned := (s.to - s.from + vfs.DirectAlign - 1) / vfs.DirectAlign * vfs.DirectAlign
	n, err := vfs.ReadOnce(f.file, buffer[:aligned], s.from)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil
	}
	f.ahead = ahead{s.from, buffer[:n]}
	return buffer
}

// ahead is a part of the open pack of a fetcher.
type ahead struct {
	offset int64
	bytes  []byte
}

// stored returns the stored bytes of a run, or nil if a lacks some.
func (a ahead) stored(run pack.Run) []byte {
	from := run.Offset - a.offset
	to := from + int64(run.StoredLen)
	if from < 0 || to > int64(len(a.bytes)) {
		return nil
	}
	return a.bytes[from:to:to]
}
