package capture

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/vmm/descriptor"
)

// rehearsalTime is how long two samples in a row must take to tell the speed of all data. A single one may
// have met a hiccup of the storage. Each sample is four times as large as the one before, so a rehearsal
// takes up to about twenty times as long.
const rehearsalTime = 200 * time.Millisecond

// Rehearsal finds out how long a Copier would keep its guest paused, while the guest still runs.
type Rehearsal struct {
	copier *Copier
	size   int64
	data   extent.Set
}

// Rehearsal looks at what Fix would have to copy now. If the file does not answer in time, there seems to be
// no data, and the pause budget has to protect the guest.
func (c *Copier) Rehearsal(ctx context.Context, hidden Hidden) (Rehearsal, error) {
	ctx, cancel := context.WithTimeout(ctx, bufferBudget)
	defer cancel()
	r := Rehearsal{copier: c, size: c.file.Size}
	err := c.withFile(ctx, func(f *os.File) (err error) {
		if r.size == 0 {
			if r.size, err = wholeSize(f, c.file.Trim); err != nil {
				return err
			}
		}
		data, err := descriptor.Data(f, c.file.Offset, r.size)
		r.data = data.Subtract(hidden[c.file.Name]).Within(extent.Extent{Len: r.size})
		return err
	})
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return Rehearsal{copier: c}, nil
	case err != nil:
		return Rehearsal{}, err
	}
	return r, nil
}

// withFile calls f with the open file, and returns when it has ended or ctx ends.
func (c *Copier) withFile(ctx context.Context, f func(*os.File) error) error {
	return c.apart(ctx, func() error {
		file, err := os.Open(c.file.Path)
		if err != nil {
			return err
		}
		return errors.Join(f(file), file.Close())
	})
}

// Bytes returns how much Fix would have to copy.
func (r Rehearsal) Bytes() int64 { return r.data.Bytes() }

// Copying estimates how long it takes to copy the data, by reading samples.
func (r Rehearsal) Copying(ctx context.Context) (time.Duration, error) {
	return r.extrapolate(ctx, func(f *os.File, sample extent.Set) error {
		return eachPiece(ctx, sample, func(e extent.Extent) error {
			var buf [64 << 10]byte
			for off := e.Off; off < e.End(); off += int64(len(buf)) {
				if _, err := f.ReadAt(buf[:min(int64(len(buf)), e.End()-off)], r.copier.file.Offset+off); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

// Storing estimates how long it takes to store the data, by passing samples to store. They are no images of
// any instant. What they add to the repository is not wasted, because the checkpoint has mostly the same pages.
func (r Rehearsal) Storing(ctx context.Context, store func(context.Context, Object) error) (time.Duration, error) {
	file := r.copier.file
	return r.extrapolate(ctx, func(f *os.File, sample extent.Set) error {
		return store(ctx, Object{file.kind(), file.Name, repository.SectionOf(f, file.Offset, r.size, sample)})
	})
}

// extrapolate times work with growing samples of random chunks, and returns the time for all data at the
// speed of the last ones. The samples cover at most two thirds of the data, and at least one chunk.
func (r Rehearsal) extrapolate(ctx context.Context, work func(*os.File, extent.Set) error) (time.Duration, error) {
	var chunks []int64
	for e := range r.data.RoundOut(chunkBytes).All() {
		for off := e.Off; off < e.End(); off += chunkBytes {
			chunks = append(chunks, off)
		}
	}
	rand.Shuffle(len(chunks), func(i, j int) { chunks[i], chunks[j] = chunks[j], chunks[i] })
	var estimate, tookBefore time.Duration
	for n, most := 1, (len(chunks)+1)/2; n <= most; n *= 4 {
		var sample extent.Set
		for _, off := range slices.Sorted(slices.Values(chunks[:n])) {
			for e := range r.data.Within(extent.Extent{Off: off, Len: chunkBytes}).All() {
				sample.Add(e)
			}
		}
		chunks = chunks[n:]
		begun := time.Now()
		if err := r.copier.withFile(ctx, func(f *os.File) error { return work(f, sample) }); err != nil {
			return 0, err
		}
		took := time.Since(begun)
		all := time.Duration(float64(took) * float64(r.Bytes()) / float64(sample.Bytes()))
		if min(took, tookBefore) >= rehearsalTime {
			return min(all, estimate), nil
		}
		estimate, tookBefore = all, took
	}
	return estimate, nil
}
