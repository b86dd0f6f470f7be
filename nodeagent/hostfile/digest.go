package hostfile

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"sync"
	"time"

	"fermata/imageio/basefile"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// settledAfter is how long ago a file must have changed for its digest to be stored. Timestamps are
// coarse: a few milliseconds (current_time in fs/inode.c), or a second on network file systems. A
// write soon after the last one might therefore not change them.
const settledAfter = 2 * time.Second

// digests computes the SHA-256 of files. It reads a file once and stores the digest in the journal.
// The stored digest is valid as long as the file's device, inode, size and times of the last change
// are the same. See turns for who waits for whom.
//
// Concurrency: safe for use by several goroutines.
type digests struct {
	files   *Files
	journal *journal.Journal
	devices deviceDigests
	reading turns
	pace    func(work func() error) error // runs a piece of work when processors are free
	settled time.Duration                 // settledAfter, except in tests

	tables Tables
	places sync.Map // from a digest in hexadecimal digits to the place where it was seen last
}

// place is a file with a known digest.
type place struct {
	journal.Digest
	path string
	user *api.User // of the job that has last named it; nil: none has
}

// placeOf returns where the content of f was seen last.
func (d *digests) placeOf(f basefile.File) (place, bool) {
	found, _ := d.places.Load(hex.EncodeToString(f.SHA256[:]))
	p, ok := found.(place)
	return p, ok
}

// notePlace records where a content was seen, by the user of ctx.
func (d *digests) notePlace(ctx context.Context, p place) {
	found, _ := d.places.Load(p.SHA256)
	was, _ := found.(place)
	if p.user, _ = ctx.Value(userKey{}).(*api.User); p.user == nil && was.path == p.path {
		p.user = was.user
	}
	d.places.Store(p.SHA256, p)
}

func newDigests(files *Files, j *journal.Journal, pace func(func() error) error) *digests {
	return &digests{files: files, journal: j, pace: pace, settled: settledAfter}
}

// of returns the digest and the metadata of an open file. It returns an error of class busy if the
// file was written to meanwhile. It does not wait for the reading of other files if the digest is
// stored.
func (d *digests) of(ctx context.Context, f *os.File) (journal.Digest, error) {
	is, err := d.compute(ctx, f)
	if err == nil {
		d.notePlace(ctx, place{Digest: is, path: f.Name()})
	}
	return is, err
}

// compute is of for a file that may no longer be at its path.
func (d *digests) compute(ctx context.Context, f *os.File) (journal.Digest, error) {
	is, known, err := d.remembered(ctx, f)
	if known || err != nil {
		return is, err
	}
	done, err := d.reading.take(ctx, fmt.Sprint(is.Device, is.Inode))
	if err != nil {
		return journal.Digest{}, fmt.Errorf("wait to read %s: %w", f.Name(), err)
	}
	defer done()
	is, known, err = d.remembered(ctx, f) // another call may have read it meanwhile
	if known || err != nil {
		return is, err
	}
	begun := time.Now()
	if is.SHA256, err = d.read(ctx, f); err != nil {
		return is, err
	}
	again, err := d.stat(ctx, f)
	if again.SHA256 = is.SHA256; err == nil && again != is {
		err = fault.New(fault.Busy, "%s was written to while it was read", f.Name())
	}
	if err != nil {
		return is, err
	}
	if timeless(is) {
		d.devices.put(is, begun)
		return is, nil
	}
	if begun.Sub(time.Unix(0, max(is.ModifiedNS, is.ChangedNS))) < d.settled {
		return is, nil
	}
	return is, d.journal.PutDigest(is)
}

// remembered returns the metadata of a file. If the file has not changed since its digest was
// stored, known is true and is contains the digest.
func (d *digests) remembered(ctx context.Context, f *os.File) (is journal.Digest, known bool, err error) {
	if is, err = d.stat(ctx, f); err != nil {
		return is, false, err
	}
	if timeless(is) {
		is.SHA256, known = d.devices.get(is)
		return is, known, nil
	}
	was, err := d.journal.Digest(is.Device, is.Inode)
	if err != nil {
		return is, false, err
	}
	is.SHA256 = was.SHA256
	return is, is == was, nil
}

// read returns the SHA-256 of a file as hexadecimal digits.
func (d *digests) read(ctx context.Context, f *os.File) (string, error) {
	sum, err := d.tables.scan(f.Name(), func(add func([]byte)) ([sha256.Size]byte, error) {
		h := sha256.New()
		// Only the hashing is paced. The pacer runs one piece of work at a time, so a read that hangs
		// would delay the checkpoints of other clusters.
		err := d.files.read(ctx, f, func(piece []byte) error {
			return d.pace(func() error {
				add(piece)
				_, err := h.Write(piece)
				return err
			})
		})
		return [sha256.Size]byte(h.Sum(nil)), err
	})
	return hex.EncodeToString(sum[:]), err
}

// stat returns a Digest with the metadata of a file, but without its SHA-256.
func (d *digests) stat(ctx context.Context, f *os.File) (journal.Digest, error) {
	st, err := d.files.stat(ctx, f)
	return journal.Digest{
		Device: st.Dev, Inode: st.Ino, Size: st.Size, ModifiedNS: st.Mtim.Nano(), ChangedNS: st.Ctim.Nano(),
	}, err
}
