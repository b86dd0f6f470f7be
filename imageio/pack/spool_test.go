package pack

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	"fermata/imageio/object"
	"fermata/imageio/vfs"
)

func noise(size int) []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{7}).Read(b) // never fails
	return b
}

// remoteFile takes several writes at a time. The first one does not end before as many have begun.
type remoteFile struct {
	vfs.File
	depth  int
	begun  sync.WaitGroup
	failAt int64

	mu      sync.Mutex
	content []byte
}

func newRemoteFile(depth, size int, failAt int64) *remoteFile {
	f := &remoteFile{depth: depth, failAt: failAt, content: make([]byte, size)}
	f.begun.Add(depth)
	return f
}

func (f *remoteFile) Overlap() int { return f.depth }

func (f *remoteFile) WriteAt(p []byte, off int64) (int, error) {
	if off < int64(f.depth)*vfs.BufferBytes {
		f.begun.Done()
		f.begun.Wait()
	}
	if off == f.failAt {
		return 0, syscall.EIO
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return copy(f.content[off:], p), nil
}

func TestSpool_KeepsSeveralWritesInFlight(t *testing.T) {
	const tail = 100
	data := noise(9*vfs.BufferBytes + 5000)
	for _, failAt := range []int64{-1, vfs.BufferBytes, 8 * vfs.BufferBytes, 9 * vfs.BufferBytes} {
		file := newRemoteFile(3, len(data), failAt)
		s := spool{file: file}
		for run := range slices.Chunk(data[:len(data)-tail], 300_000) {
			fill, err := s.reserve(run)
			if err != nil {
				break
			}
			fill()
		}
		switch err := s.finish(data[len(data)-tail:]); {
		case failAt >= 0 && !errors.Is(err, syscall.EIO):
			t.Errorf("the write at %d has failed, but the error is %v", failAt, err)
		case failAt < 0 && (err != nil || !bytes.Equal(file.content, data)):
			t.Errorf("the file differs from what was added, or: %v", err)
		}
	}
}

func TestSpool_WritesNothingThatIsOnlyReserved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		data := noise(2*vfs.BufferBytes + 900_000)
		file := newRemoteFile(2, len(data), -1)
		s := spool{file: file}
		var fills []func()
		for run := range slices.Chunk(data, 300_000) {
			fill, err := s.reserve(run)
			if err != nil {
				t.Fatal(err)
			}
			fills = append(fills, fill)
		}
		finished := make(chan error, 1)
		go func() { finished <- s.finish(nil) }()
		for _, fill := range fills {
			synctest.Wait()
			fill()
		}
		if err := <-finished; err != nil || !bytes.Equal(file.content, data) {
			t.Errorf("the file differs from what was added, or: %v", err)
		}
	})
}

// TestEncoder_SamplesAfterNoise checks both sides: noise is not compressed again, and whatever pays still is.
func TestEncoder_SamplesAfterNoise(t *testing.T) {
	const size = 64 * object.PageBytes
	partly := func(edit func(number int, page []byte)) []byte {
		b := noise(size)
		for i := range size / object.PageBytes {
			edit(i, b[i*object.PageBytes:][:object.PageBytes])
		}
		return b
	}
	paying := map[string][]byte{
		"ends of pages": partly(func(_ int, page []byte) { clear(page[3500:]) }),
		"last pages":    partly(func(i int, page []byte) { clear(page[:i/58*object.PageBytes]) }),
		"similar pages": partly(func(_ int, page []byte) { copy(page[8:], noise(object.PageBytes)) }),
	}
	for _, algorithm := range []Algorithm{S2, Zstd} {
		e, err := NewEncoder(algorithm, 1)
		if err != nil {
			t.Fatal(err)
		}
		buf := make([]byte, MaxStoredLen(size))
		for what, raw := range paying {
			for range 2 {
				clear(buf)
				if enc, err := e.Encode(buf, noise(size)); err != nil || enc.Algorithm != Raw {
					t.Fatalf("%s: noise is stored as %s: %v", algorithm, enc.Algorithm, err)
				}
			}
			if len(bytes.TrimRight(buf, "\x00")) > size/4 {
				t.Errorf("%s has compressed a second run of noise", algorithm)
			}
			if enc, err := e.Encode(buf, raw); err != nil || enc.Algorithm != algorithm {
				t.Errorf("%s: a run with redundant %s is stored as %s: %v", algorithm, what, enc.Algorithm, err)
			}
		}
	}
}
