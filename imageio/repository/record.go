package repository

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"fermata/imageio/damage"
	"fermata/imageio/durable"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// encodeRecord returns the same bytes in all releases, so running programs recognise a record that was rebuilt.
func (r *Repository) encodeRecord() ([]byte, error) {
	rec, version := record{ID: r.id, Hash: hashName, PageBytes: object.PageBytes}, uint32(plainRecord)
	if r.files.Domain != nil {
		rec.Cipher, version = cipherName, encryptedRecord
	}
	body, err := json.Marshal(rec)
	if err != nil {
		return nil, err
	}
	return recordKind(version).Encode(body)
}

func (r *Repository) recordTemp(token string) string {
	return "." + recordName + "." + token + durable.TempSuffix
}

// wasUsed reports whether a directory without a record has outcomes. Then it is neither an empty mount point, nor what
// a killed Create has left.
func (r *Repository) wasUsed() bool {
	clusters, _ := r.ClustersAndImages() // the caller has an error to report
	return len(clusters) > 0
}

// RenewRecord writes the record and the files of keys anew if they were written before a time, and returns how many
// it has replaced.
func (r *Repository) RenewRecord(before time.Time) (renewed int, err error) {
	if err := r.CheckPresent(); err != nil {
		return 0, err
	}
	token, err := r.files.Names.Token()
	if err != nil {
		return 0, err
	}
	ids, err := r.Keys()
	renew := func(temp, path string) {
		done, failure := r.files.Renew(temp, path, before)
		if err = errors.Join(err, failure); done {
			renewed++
		}
	}
	renew(filepath.Join(r.cfg.Dir, r.recordTemp(token)), r.recordPath())
	for _, id := range ids {
		renew(r.keyPath(id)+"."+token+durable.TempSuffix, r.keyPath(id))
	}
	return renewed, err
}

// RebuildRecord writes the record of a repository again if it is missing or damaged, and reports whether it has. The
// repository keeps the identity that its newest pack names, so running programs go on with it.
//
// On error: ErrNotRepository if there is no pack, ErrKeyMissing, ErrWrongKey, or as for Open.
func RebuildRecord(ctx context.Context, cfg Config) (bool, error) {
	r, err := prepare(cfg)
	if err != nil {
		return false, err
	}
	if err = r.identify(); err == nil {
		_, err = decodeRecord(r.identity.Record)
	}
	if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, damage.ErrCorrupt) {
		return false, nil // Open says what else is wrong
	}
	replace := errors.Is(err, damage.ErrCorrupt)
	if err := r.UsingReserve(func() error { return r.rebuildRecord(ctx, replace) }); err != nil {
		return false, fmt.Errorf("rebuild the record of %s: %w", cfg.Dir, err)
	}
	return true, nil
}

func (r *Repository) rebuildRecord(ctx context.Context, replace bool) error {
	newest, err := r.newestHeader(ctx)
	if err != nil {
		return err
	}
	r.id = newest.Repository
	if err := r.unlockLike(ctx, newest.ID); err != nil {
		return err
	}
	data, err := r.encodeRecord()
	if err != nil {
		return err
	}
	if _, err := decodeRecord(data); err != nil {
		return err
	}
	token, err := r.files.Names.Token()
	if err != nil {
		return err
	}
	if replace {
		return r.files.Write(filepath.Join(r.cfg.Dir, r.recordTemp(token)), r.recordPath(), data)
	}
	if err := r.files.Create(r.cfg.Dir, r.recordTemp(token), recordName, data); !durable.IsTaken(err) {
		return err
	}
	return nil
}

// newestHeader returns the header of a recent pack that is whole as far as that goes. Older packs may be those of an
// earlier repository in the same directory. A renewal makes such packs look new, so epochs count more than times.
func (r *Repository) newestHeader(ctx context.Context) (newest pack.Header, err error) {
	files, err := r.Packs.List(ctx)
	if err != nil {
		return newest, err
	}
	var latest time.Time
	last := map[string]pack.Header{} // by cluster
	for _, f := range files {
		if err := ctx.Err(); err != nil {
			return newest, err
		}
		if f.State != packstore.Final {
			continue
		}
		var h pack.Header
		written, err := r.Packs.Written(f)
		if err == nil {
			h, err = r.Packs.Header(f)
		}
		if errors.Is(err, fs.ErrNotExist) || damage.Shows(err) {
			continue
		} else if err != nil {
			return newest, err
		}
		if h.Epoch >= last[h.Cluster].Epoch {
			last[h.Cluster] = h
		}
		if newest == (pack.Header{}) || written.After(latest) {
			newest, latest = h, written
		}
	}
	newest = last[newest.Cluster]
	if newest == (pack.Header{}) {
		return newest, fmt.Errorf("%w: no pack tells its identity; mount its file system, or begin anew in an empty "+
			"directory with fermata repo create, and restart the daemons", ErrNotRepository)
	}
	return newest, nil
}

// unlockLike opens the data key if the repository has one, and checks that against a pack. So a repository whose
// keys are lost, too, does not become a plain one.
func (r *Repository) unlockLike(ctx context.Context, id pack.ID) error {
	keys, err := r.Keys()
	if err != nil {
		return err
	}
	const advice = "if the repository is encrypted, first restore its directory " + keysName + " from a backup"
	if err := r.unlock(len(keys) > 0); errors.Is(err, ErrNotEncrypted) {
		return fmt.Errorf("a key was given, but the repository has no file for any; %s: %w", advice, ErrWrongKey)
	} else if err != nil || len(keys) > 0 {
		return err
	}
	return r.Packs.Trailers(ctx, []pack.ID{id}, func(_ int, _ pack.ID, _ *pack.Trailer, err error) error {
		if err != nil {
			return fmt.Errorf("%w; %s; otherwise move that pack away", err, advice)
		}
		return nil
	})
}
