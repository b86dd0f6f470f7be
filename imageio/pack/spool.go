package pack

import (
	"io"
	"sync"
	"sync/atomic"

	"fermata/imageio/vfs"
)

// smallPack is the size up to which a pack needs no vfs.Buffer.
const smallPack = 128 << 10

// waitingWrites is how many full buffers may wait for the storage, so that it has work while the processors are busy.
// The workers also need that room while the storage syncs an earlier pack.
const waitingWrites = 15

// frugalWrites replaces waitingWrites with Options.Frugal.
const frugalWrites = 3

// spool writes a file in the background, in whole vfs.Buffers, which suit direct I/O. Only the end of the file is
// written otherwise. So the trailer, which every reader needs first, stays in the page cache.
//
// Concurrency: one goroutine at a time, besides those that call the results of reserve.
type spool struct {
	file    vfs.File
	frugal  bool
	overlap int         // number of writes at a time; 0 until the first one
	at      io.WriterAt // the file, if overlap is more than 1

	rest   []byte      // bytes from offset on
	buffer *vfs.Buffer // holds rest; nil while that is small
	offset int64
	filled *sync.WaitGroup // counts the places in buffer that are only reserved

	writes []chan struct{}       // the last writes, oldest first; each is closed when it has ended
	failed atomic.Pointer[error] // first error of a write
}

// reserve appends room for p, which must be far shorter than all waiting writes together. fill copies p there. reserve
// returns the error of an earlier write instead, if that is known.
func (s *spool) reserve(p []byte) (fill func(), err error) {
	if err := s.err(); err != nil {
		return nil, err
	}
	if s.buffer == nil && s.offset == 0 && len(s.rest)+len(p) <= smallPack {
		s.rest = append(s.rest, p...)
		return func() {}, nil
	}
	type place struct {
		bytes  []byte
		filled *sync.WaitGroup
	}
	var places []place
	for left := len(p); left > 0; {
		if s.buffer == nil {
			s.buffer, s.filled = vfs.NewBuffer(), &sync.WaitGroup{}
			s.rest = append(s.buffer[:0], s.rest...)
		}
		from := len(s.rest)
		n := min(left, vfs.BufferBytes-from)
		s.rest, left = s.rest[:from+n], left-n
		s.filled.Add(1)
		places = append(places, place{s.rest[from:], s.filled})
		if len(s.rest) == vfs.BufferBytes {
			s.submit()
		}
	}
	return func() {
		for _, at := range places {
			p = p[copy(at.bytes, p):]
			at.filled.Done()
		}
	}, nil
}

// submit starts to write the full buffer. It waits while too many others are not written yet.
func (s *spool) submit() {
	if s.overlap == 0 {
		s.overlap = 1
		if o, ok := s.file.(vfs.Overlapper); ok {
			if n := o.Overlap(); n > 1 {
				s.overlap, s.at = n, o
			}
		}
	}
	waiting := waitingWrites
	if s.frugal {
		waiting = frugalWrites
	}
	if len(s.writes) == s.overlap+waiting {
		<-s.writes[0]
		s.writes = s.writes[1:]
	}
	var turn chan struct{}
	if before := len(s.writes) - s.overlap; before >= 0 {
		turn = s.writes[before]
	}
	buffer, filled, offset, ended := s.buffer, s.filled, s.offset, make(chan struct{})
	s.writes = append(s.writes, ended)
	s.buffer, s.rest, s.offset = nil, nil, offset+vfs.BufferBytes
	go func() {
		defer close(ended)
		filled.Wait()
		if turn != nil {
			<-turn
		}
		s.write(buffer[:], offset, buffer)
	}()
}

// write writes p, unless the spool has failed. Then it releases buffer, which may be nil.
func (s *spool) write(p []byte, offset int64, buffer *vfs.Buffer) {
	var err error
	switch {
	case s.err() != nil:
	case s.at != nil:
		_, err = s.at.WriteAt(p, offset)
	default:
		_, err = s.file.Write(p)
	}
	if err != nil {
		s.failed.CompareAndSwap(nil, &err)
	} else if buffer != nil {
		buffer.Release()
	}
}

// finish appends tail, and returns when all is written.
func (s *spool) finish(tail []byte) error {
	s.wait()
	s.write(append(s.rest, tail...), s.offset, s.buffer)
	s.buffer, s.rest = nil, nil
	return s.err()
}

// abandon drops what is not being written yet, and waits for the rest.
func (s *spool) abandon(cause error) {
	s.failed.CompareAndSwap(nil, &cause)
	s.wait()
	s.buffer, s.rest = nil, nil
}

func (s *spool) wait() {
	if s.buffer != nil {
		s.filled.Wait()
	}
	for _, ended := range s.writes {
		<-ended
	}
	s.writes = nil
}

func (s *spool) err() error {
	if err := s.failed.Load(); err != nil {
		return *err
	}
	return nil
}
