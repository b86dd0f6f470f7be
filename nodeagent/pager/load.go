package pager

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/protocol/wait"
)

// pieceBytes is how much the background loads at a time, with all processors. A fault that comes meanwhile shares the
// repository's bandwidth with it.
const pieceBytes = 2 * object.LeafBytes

// buffers are for faults. Each processor keeps one, so the background has its own.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// demand loads a unit for which somebody waits, unless that is being done. byGuest says that it is the guest.
func (s *Server) demand(ctx context.Context, p place, byGuest bool) {
	if s.claim(p, byGuest) {
		s.source.Demand()
		go s.insist(ctx, p) // it may hang with the repository, and does nothing after Close
	}
}

// claim notes that a unit is awaited, and reports whether the caller has to load it.
func (s *Server) claim(p place, byGuest bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.account.beginWait(p, byGuest)
}

// insist repeats try until it succeeds, or ctx ends.
func (s *Server) insist(ctx context.Context, p place) {
	_ = wait.Until(ctx, retryPause, func() (bool, error) { return s.try(ctx, p), nil })
}

// try loads a unit that the caller has claimed, and reports whether it has arrived. That ends the claim.
func (s *Server) try(ctx context.Context, p place) bool {
	b := s.blocks[p.block]
	buffer := buffers.Get().(*[]byte)
	defer buffers.Put(buffer)
	*buffer = slices.Grow(*buffer, int(b.unitBytes()))
	loaded, err := s.load(ctx, p, 1, *buffer)
	s.mu.Lock()
	s.account.tried(p, loaded, err)
	s.mu.Unlock()
	if err == nil { // only now, because a fault that comes while the unit counts as awaited gets no answer of its own
		_ = s.fd.Wake(b.addresses(b.unit(p.unit))) // fails only if nobody waits
	}
	return err == nil
}

// load loads n units from p on, unless they have arrived. It returns the size of their data. The
// capacity of buffer must suffice for them.
//
// Preconditions: ready is closed.
func (s *Server) load(ctx context.Context, p place, n int, buffer []byte) (loaded int64, err error) {
	b := &s.blocks[p.block]
	flags := make([]byte, n)
	if _, err := b.record.ReadAt(flags, int64(p.unit)); err != nil {
		return 0, err
	}
	first := bytes.IndexByte(flags, 0)
	if first < 0 {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.account.arrive(p, n, 0)
		return 0, nil
	}
	part := extent.Extent{Off: b.unit(p.unit + first).Off}
	part.Len = b.unit(p.unit+bytes.LastIndexByte(flags, 0)).End() - part.Off
	data, err := s.read(ctx, b.Block, part, buffer[:part.Len])
	if err != nil {
		return 0, err
	}
	return s.put(p, n, part.Off, data)
}

// put makes n units from p on arrive. data has all that they lack, from the offset off on.
//
// Preconditions: ready is closed.
func (s *Server) put(p place, n int, off int64, data []byte) (loaded int64, err error) {
	if loaded, err = s.install(p.block, off, data); err != nil {
		return 0, err
	}
	if _, err := s.blocks[p.block].record.WriteAt(bytes.Repeat([]byte{1}, n), int64(p.unit)); err != nil {
		return 0, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.account.arrive(p, n, loaded)
	return loaded, nil
}

// read reads a part of a block into buffer. It returns nil if the tree shows that the part has only zeros.
func (s *Server) read(ctx context.Context, b Block, part extent.Extent, buffer []byte) (data []byte, err error) {
	err = s.source.Read(ctx, b, func(image *repository.Opened) error {
		for i := int(part.Off / object.LeafBytes); i < object.LeafCount(part.End()); i++ {
			pages, err := image.Leaf(ctx, i)
			if err != nil {
				return err
			}
			if pages != nil {
				data = buffer
				_, err := image.ReadAt(ctx, data, part.Off)
				return err
			}
		}
		return nil
	})
	return data, err
}

// install creates the pages of data that are not all zeros, from an offset in block i on.
func (s *Server) install(i int, off int64, data []byte) (installed int64, err error) {
	b := s.blocks[i]
	err = eachData(data, int(b.PageBytes), func(at int, pages []byte) error {
		installed += int64(len(pages))
		if base := s.bases[i]; base != nil {
			return base.Fill(off+int64(at), pages)
		}
		return s.fd.Fill(b.addr+uint64(off)+uint64(at), pages, int(b.PageBytes))
	})
	return installed, err
}

// fill loads what the last restart has touched, and then everything else. When all has arrived, it makes serve end.
func (s *Server) fill(ctx context.Context) {
	before := s.readTouched()
	s.loadTouched(ctx, before)
	select {
	case <-s.ready:
	case <-ctx.Done():
		return
	}
	save := sync.OnceFunc(func() {
		s.mu.Lock()
		touched := slices.Concat(before, s.account.touched)
		s.mu.Unlock()
		s.writeTouched(touched)
	})
	defer time.AfterFunc(touchedWithin, save).Stop()
	s.awaitCalm(ctx)
	if wait.Until(ctx, retryPause, func() (bool, error) { return s.loadRest(ctx), nil }) == nil {
		save()
		s.fd.Stop()
	}
}

// A guest that has just been restored faults in quick succession. The background begins when there was no fault for
// calmFor, and at the latest after headStart. Both count from before QEMU loads the devices, which causes few faults.
const (
	calmFor   = 150 * time.Millisecond
	headStart = time.Second
)

func (s *Server) awaitCalm(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, headStart)
	defer cancel()
	before := int64(-1)
	_ = wait.Until(ctx, calmFor, func() (bool, error) { // its end is no error
		s.mu.Lock()
		defer s.mu.Unlock()
		calm := s.account.Faults == before || s.account.missing == 0
		before = s.account.Faults
		return calm, nil
	})
}

// loadRest tries once to load each piece that is missing, and reports whether all has arrived.
func (s *Server) loadRest(ctx context.Context) bool {
	var failure error
	buffer := make([]byte, pieceBytes)
	for i, b := range s.blocks {
		per := int(pieceBytes / b.unitBytes())
		for unit := 0; unit < b.units() && ctx.Err() == nil; unit += per {
			p, n := place{i, unit}, min(per, b.units()-unit)
			s.mu.Lock()
			done := s.account.has(p, n)
			s.mu.Unlock()
			if done {
				continue
			}
			s.source.Pace(ctx, pieceBytes, func() {
				s.notePiece(time.Now(), failure)
				if _, err := s.load(ctx, p, n, buffer); err != nil && !isDamage(failure) {
					failure = err
				}
				s.notePiece(time.Time{}, failure)
			})
			if failure != nil && !isDamage(failure) { // the next piece would fail, too
				return false
			}
		}
	}
	return failure == nil && ctx.Err() == nil
}

// notePiece notes since when the background is loading a piece, and what has gone wrong in this pass.
func (s *Server) notePiece(since time.Time, failure error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.account.pieceSince = since; since.IsZero() || failure != nil {
		s.account.pieceFailure = failure
	}
}
