package pack

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"fermata/imageio/seal"
	"fermata/imageio/vfs"
)

// Writer appends runs to a new pack. It writes in the background, so a later call may report
// the error of a write. After an error, all later calls return the same error.
//
// Concurrency: one goroutine at a time.
type Writer struct {
	fs        vfs.FS
	temp      string // name until the pack is finalised
	final     string
	file      vfs.File
	domain    *seal.Domain
	header    []byte
	trailer   Trailer
	offset    int64 // of the next run
	spool     spool // takes the bytes before offset
	err       error // first error; returned by all later calls
	finalised bool
}

// Options are the options of Create.
type Options struct {
	// Room is the number of bytes to reserve for the pack, if the file system can
	// do that.
	Room int64
	// Domain encrypts the table of contents; nil: it is not encrypted. Runs must
	// already be encrypted, by an Encoder with the same Domain.
	Domain *seal.Domain
	// Frugal lets fewer bytes wait in memory for the storage.
	Frugal bool
}

// Create starts a pack under a temporary name, in the same directory as its final
// name.
func Create(fsys vfs.FS, temp, final string, h Header, opt Options) (*Writer, error) {
	header, err := encodeHeader(h)
	if err != nil {
		return nil, err
	}
	file, err := fsys.Create(temp)
	if err != nil {
		return nil, fmt.Errorf("create pack %s: %w", h.ID, err)
	}
	if p, ok := file.(vfs.Preallocator); ok && opt.Room > 0 {
		if err := p.Preallocate(opt.Room); err != nil && !errors.Is(err, errors.ErrUnsupported) {
			return nil, errors.Join(fmt.Errorf("reserve %d bytes for pack %s: %w", opt.Room, h.ID, err), file.Close(), fsys.Remove(temp))
		}
	}
	return &Writer{
		fs: fsys, temp: temp, final: final, file: file, domain: opt.Domain, header: header,
		trailer: Trailer{Header: h}, offset: int64(len(header)),
		spool: spool{file: file, rest: bytes.Clone(header), frugal: opt.Frugal},
	}, nil
}

// ID returns the ID of the pack.
func (w *Writer) ID() ID { return w.trailer.Header.ID }

// Size returns the current length of the pack, without its trailer.
func (w *Writer) Size() int64 { return w.offset }

// Objects returns the objects in the pack so far. The result is valid until the
// next call of Append.
func (w *Writer) Objects() []Object { return w.trailer.Objects }

// HasRoom reports whether the limits of the format allow one more run with the
// given number of objects.
func (w *Writer) HasRoom(objects int) bool {
	return len(w.trailer.Runs) < MaxRuns && len(w.trailer.Objects)+objects <= MaxObjects
}

// Append adds a run. Of each object, it reads the ID, kind and length. The objects
// must fill the run in the given order.
func (w *Writer) Append(run Encoded, objects []Object) error {
	fill, err := w.Reserve(run, objects)
	if err == nil {
		fill()
	}
	return err
}

// Reserve is Append, but leaves the copying of run.Stored to fill. That may run beside other calls of the Writer, which
// wait for it if they need the bytes. After an error, there is no fill to call.
func (w *Writer) Reserve(run Encoded, objects []Object) (fill func(), err error) {
	if w.err != nil {
		return nil, w.err
	}
	if !w.HasRoom(len(objects)) || len(objects) > maxObjectsInRun || run.RawLen > MaxRunBytes {
		return nil, w.fail(errTooLarge)
	}
	n, off := uint32(len(w.trailer.Runs)), uint32(0)
	w.trailer.Runs = append(w.trailer.Runs, Run{
		Offset: w.offset, StoredLen: uint32(len(run.Stored)), RawLen: uint32(run.RawLen), CRC: run.CRC,
		Algorithm: run.Algorithm, First: uint32(len(w.trailer.Objects)), Count: uint32(len(objects)),
	})
	if all := w.trailer.Objects; len(all)+len(objects) > cap(all) { // append would move a long table five times as often
		w.trailer.Objects = slices.Grow(all, len(all)+len(objects))
	}
	for _, o := range objects {
		o.Run, o.Offset = n, off
		off += o.Length
		w.trailer.Objects = append(w.trailer.Objects, o)
	}
	w.offset += int64(len(run.Stored))
	if fill, err = w.spool.reserve(run.Stored); err != nil {
		return nil, w.fail(err)
	}
	return fill, nil
}

// Finalise makes the pack durable, gives it its final name, and returns the size
// of the file.
func (w *Writer) Finalise() (size int64, err error) {
	if w.err != nil {
		return 0, w.err
	}
	tail, err := encodeTrailer(w.header, &w.trailer, w.offset, w.domain)
	if err == nil {
		err = w.checkTrailer(tail)
	}
	if err != nil {
		return 0, w.fail(err)
	}
	if err := w.spool.finish(tail); err != nil {
		return 0, w.fail(err)
	}
	if err := w.file.Sync(); err != nil {
		return 0, w.fail(err)
	}
	file := w.file
	w.file = nil
	if err := file.Close(); err != nil {
		return 0, w.fail(err)
	}
	if err := w.fs.Rename(w.temp, w.final); err != nil {
		return 0, w.fail(err)
	}
	w.finalised = true
	if err := w.fs.SyncName(w.final); err != nil {
		return 0, w.fail(err)
	}
	w.err = errors.New("the pack is already final")
	return w.offset + int64(len(tail)), nil
}

// Discard abandons the pack and removes the temporary file. It does nothing if
// Finalise has already renamed the file.
func (w *Writer) Discard() error {
	w.spool.abandon(w.fail(errors.New("the pack was discarded")))
	var errs []error
	if w.file != nil {
		errs = append(errs, w.file.Close())
		w.file = nil
	}
	if !w.finalised {
		errs = append(errs, w.fs.Remove(w.temp))
		w.finalised = true // a second call must not remove it again
	}
	return errors.Join(errs...)
}

// checkTrailer decodes the encoded trailer and compares the result, before anybody
// relies on the pack.
func (w *Writer) checkTrailer(tail []byte) error {
	end := w.offset + int64(len(tail))
	f, err := decodeFooter(tail[len(tail)-footerLen:], end)
	if err != nil {
		return fmt.Errorf("decode the new trailer: %w", err)
	}
	got, err := decodeTrailer(bytes.Clone(tail), f, w.domain) // a clone, because it is decrypted in place
	if err != nil {
		return fmt.Errorf("decode the new trailer: %w", err)
	}
	if !got.equal(&w.trailer) {
		return errors.New("the new trailer does not decode to what was encoded")
	}
	return nil
}

func (w *Writer) fail(err error) error {
	if w.err == nil {
		w.err = fmt.Errorf("write pack %s: %w", w.trailer.Header.ID, err)
	}
	return w.err
}
