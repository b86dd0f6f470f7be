package uffd

import (
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// mappedBytes is how much a FileWriter leaves mapped. Each unmapping interrupts all processors that run its threads.
const mappedBytes = 32 << 20

// FileWriter writes to the holes of a file on tmpfs with several processors. write(2) cannot, because it locks the
// file (shmem_file_write_iter), and a write to a mapping clears each page first. All new pages are small ones.
//
// Concurrency: WriteAt may be called from several goroutines.
type FileWriter struct {
	filler *FileFiller
	file   *os.File

	mu       sync.Mutex
	from, to int // guarded by mu; the part of the mapping that may have pages
	mapped   int // guarded by mu; size of those pages
}

// NewFileWriter returns a FileWriter for the first size bytes of a file, which must stay open.
func NewFileWriter(f *os.File, size int) (*FileWriter, error) {
	filler, err := NewFileFiller(f, size)
	if err != nil {
		return nil, err
	}
	return &FileWriter{filler: filler, file: f}, nil
}

// WriteAt implements io.WriterAt. It leaves to write(2) whatever userfaultfd refuses: parts of pages, pages that
// exist, and those for which there is no room.
func (w *FileWriter) WriteAt(p []byte, off int64) (int, error) {
	if len(p) == 0 || off < 0 || off > int64(len(w.filler.mapped)-len(p)) {
		return w.file.WriteAt(p, off)
	}
	part, copied := w.filler.mapped[off:][:len(p)], 0
	_ = w.filler.fd.do("fill", Range{addressOf(part), uint64(len(part))}, func(file int, r Range) error {
		copied, _ = copyBytes(file, r.Addr, p, modeCopyDontWake)
		if full := w.note(int(off), copied); full != nil {
			return unix.Madvise(full, unix.MADV_DONTNEED) // the pages stay in the file, but do not count as ours
		}
		return nil
	})
	n, err := w.file.WriteAt(p[copied:], off+int64(copied))
	return copied + n, err
}

// note counts n more mapped bytes at off. If they are enough, it returns the part to unmap.
func (w *FileWriter) note(off, n int) []byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case n == 0:
		return nil
	case w.mapped == 0:
		w.from, w.to = off, off
	}
	w.from, w.to, w.mapped = min(w.from, off), max(w.to, off+n), w.mapped+n
	if w.mapped < mappedBytes {
		return nil
	}
	w.mapped = 0
	return w.filler.mapped[w.from:w.to]
}

// Close waits for calls of WriteAt. It does not close the file.
func (w *FileWriter) Close() error { return w.filler.Close() }
