// Package repository stores checkpoints in a directory of a parallel file system. It stores
// equal pages once. FORMAT.md specifies the format and explains why it is safe.
//
// The package has what rounds and restarts need. A node writes images through a Writer,
// which only adds packs. The coordinator turns the images into a checkpoint with Commit, or
// gives the round up with Abort; whichever comes first is final. A restart reads images
// through a Reader.
//
// Other packages maintain a repository: prune frees space, scrub finds and repairs damage,
// transfer copies checkpoints to other places, and stats measures and compares them.
//
// No operation takes a lock across nodes, and all shared state is in the directory. So any
// number of processes may use one repository.
//
// Invariants, which FORMAT.md proves:
//
//	R1  An epoch of a cluster has at most one outcome, and its round stays committed
//	    or aborted for ever.
//	R2  A manifest that can be read names only packs that were complete and durable when
//	    it was committed.
//	R3  A sweep removes no pack that a manifest or a round in flight needs, and a
//	    compaction removes no such object.
//	R4  No byte reaches a caller before its hash was checked.
//	R5  What can be read stays readable while packs are compacted or repaired.
//
// Lock order: Writer.endMu, Writer.mu; pendingShard.mu, then the locks of
// package index. No lock but Writer.mu is held during file operations.
package repository

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"io/fs"
	"path/filepath"
	"runtime"
	"time"

	"fermata/imageio/basefile"
	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/durable"
	"fermata/imageio/frame"
	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/seal"
	"fermata/imageio/vfs"
)

// Config says where a repository is and how this process writes to it. If an optional field
// is zero, the default in its comment applies. All fields except FS and Dir may differ
// between processes and may change over time.
type Config struct {
	FS  vfs.FS // optional; default: the file system of the operating system
	Dir string // required
	// TierDir is the directory in which this node has the packs of transient checkpoints. Default: none.
	TierDir string

	Compression string // of new runs: s2 (default), zstd or none
	RunBytes    int    // size of new runs before compression: whole pages, default 256 KiB, at most 1 MiB
	PackBytes   int    // size at which a pack is finished; default 64 MiB, at most 1 GiB

	// Workers bounds the goroutines that hash, compress and decompress for one Writer or one
	// read. Default: GOMAXPROCS.
	Workers int

	// IndexBytes bounds the memory of the deduplication index. If the objects of a pack do
	// not fit, new checkpoints store them again. 0: no bound.
	IndexBytes int64
	// IndexLent, unless nil, returns how much of IndexBytes is used for other things at present.
	IndexLent func() int64

	// MaxPackAge keeps rounds from relying on packs that were written so long ago. They store those pages again, before
	// the site purges the packs. 0: no limit.
	MaxPackAge time.Duration

	// Bases opens base images outside the repository. Default: a basefile.Local.
	Bases basefile.Finder

	// Patience is how long to retry file operations after errors that may pass, for example
	// while one server of the file system takes over from another. vfs.Retrying lists those
	// errors. Default: 10 s. Negative: never retry.
	Patience time.Duration

	// Direct writes packs around the page cache (O_DIRECT) if the file system supports it; see
	// also ReadOptions.Once. It has no effect if FS is set.
	Direct bool
	// Preallocate reserves space for a pack before it is written. The first pack of a Writer
	// is exempt, because it may stay small.
	Preallocate bool
	// Frugal lets only 6 MiB of each pack wait for the storage, instead of 30. That hides less of its latency.
	Frugal bool
	// WriteBytesPerSecond limits how fast this process writes. 0: no limit.
	WriteBytesPerSecond int64
	// PrepareDir, unless nil, is called by Create with the empty directory for packs. It can
	// set striping hints, which the directories below inherit.
	PrepareDir func(ctx context.Context, dir string) error

	// LeftBare gets a value, if it has room for one, when a tombstone had no room. A sweep should follow.
	LeftBare chan<- struct{}

	// Key encrypts a repository that Create makes. Open needs the same key, or another one
	// that AddKey has added. Nil: the repository is not encrypted.
	Key *seal.Key

	// Random is the source of random names. Default: crypto/rand. Tests set it in order to
	// compare directories byte by byte.
	Random io.Reader
}

const (
	// defaultRunBytes is how much must be decompressed to read a single page. Larger runs
	// compress a few per cent better, but make lazy reads more expensive.
	defaultRunBytes = 256 << 10
	// defaultPackBytes keeps a pack well above the stripe size of a parallel file system,
	// and the number of files low: 16 per GiB.
	defaultPackBytes = 64 << 20
	maxPackBytes     = 1 << 30
)

// retrying returns fsys with retries as configured.
func (c *Config) retrying(ctx context.Context, fsys vfs.FS) vfs.FS {
	if c.Patience < 0 {
		return fsys
	}
	return vfs.Retrying(ctx, fsys, c.Patience)
}

func (c *Config) applyDefaults() {
	if c.Patience == 0 {
		c.Patience = vfs.DefaultPatience
	}
	if c.WriteBytesPerSecond > 0 {
		c.FS = vfs.Throttled(c.FS, c.WriteBytesPerSecond)
	}
	if c.Compression == "" {
		c.Compression = pack.S2.String()
	}
	if c.RunBytes == 0 {
		c.RunBytes = defaultRunBytes
	}
	if c.PackBytes == 0 {
		c.PackBytes = defaultPackBytes
	}
	if c.Workers == 0 {
		c.Workers = runtime.GOMAXPROCS(0)
	}
	if c.Bases == nil {
		c.Bases = &basefile.Local{}
	}
	if c.Random == nil {
		c.Random = rand.Reader
	}
}

// Validate reports every problem at once. It accepts the zero values of optional fields.
func (c Config) Validate() error {
	var errs []error
	if c.Dir == "" {
		errs = append(errs, errors.New("dir: missing"))
	}
	if c.Compression != "" {
		if _, err := pack.ParseAlgorithm(c.Compression); err != nil {
			errs = append(errs, err)
		}
	}
	if c.RunBytes < 0 || c.RunBytes > pack.MaxRunBytes || c.RunBytes%object.PageBytes != 0 {
		errs = append(errs, fmt.Errorf("run bytes: %d is not a multiple of %d up to %d", c.RunBytes, object.PageBytes, pack.MaxRunBytes))
	}
	if c.PackBytes < 0 || c.PackBytes > maxPackBytes {
		errs = append(errs, fmt.Errorf("pack bytes: %d is not 0 to %d", c.PackBytes, maxPackBytes))
	}
	if c.IndexBytes < 0 {
		errs = append(errs, fmt.Errorf("index bytes: negative (%d)", c.IndexBytes))
	}
	if c.WriteBytesPerSecond < 0 {
		errs = append(errs, fmt.Errorf("bytes a second: negative (%d)", c.WriteBytesPerSecond))
	}
	if c.Workers < 0 {
		errs = append(errs, fmt.Errorf("workers: negative (%d)", c.Workers))
	}
	return errors.Join(errs...)
}

// Repository is an open repository. Its Catalog has the methods Commit, Abort, Outcome,
// Checkpoints, Manifest, Hold and Release, and others for maintenance.
//
// Concurrency: all methods may be called from any goroutine.
type Repository struct {
	*catalog.Catalog                  // records which checkpoints exist; immutable
	Packs            *packstore.Store // stores their objects; immutable

	cfg    Config       // immutable, defaults applied
	id     string       // immutable
	files  *durable.Dir // immutable
	bounds *vfs.Bounds  // limits how long operations on cfg.FS may take; see Within

	identity *durable.Identity // immutable

	index *index.Index // objects that writers need not store again; see Refresh
	room  *indexRoom   // limits the memory of index
	seed  maphash.Seed // immutable; secret of the fingerprints in Images

	references *referencePacks
	transient  bool          // immutable; see OnTier
	recent     *recentLeaves // only if transient
}

// prepare returns a repository that has been neither created nor opened yet.
func prepare(cfg Config) (*Repository, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.FS == nil {
		var err error
		if cfg.FS, err = withAccount(vfs.OS{Direct: cfg.Direct}, cfg.Dir); err != nil {
			return nil, err
		}
	}
	cfg.applyDefaults()
	r := &Repository{cfg: cfg, bounds: &vfs.Bounds{}, index: index.New(), room: newIndexRoom(cfg.IndexBytes), seed: maphash.MakeSeed()}
	r.references, r.room.lent = &referencePacks{}, cfg.IndexLent
	r.lookIn(&durable.Dir{FS: cfg.retrying(context.Background(), cfg.FS), Path: cfg.Dir, Names: durable.NewNames(cfg.Random)})
	return r, nil
}

// lookIn makes the repository use files for everything that it reads and writes.
func (r *Repository) lookIn(files *durable.Dir) {
	r.files = files
	r.Packs = packstore.New(files, r.id, r.cfg.Workers, r.cfg.Bases)
	r.Packs.Frugal = r.cfg.Frugal
	r.Packs.Tier = r.cfg.TierDir
	r.Catalog = catalog.New(files, r.Packs)
	r.LeftBare = r.cfg.LeftBare
}

// over returns the repository's files on fsys. Their operations fail with ErrAway if the
// repository is not there, for example because its file system is not mounted.
func (r *Repository) over(fsys vfs.FS) *durable.Dir {
	files := *r.files
	files.FS = r.identity.Guard(fsys)
	return &files
}

// Within returns the same repository for a caller that cannot wait for ever. Its file
// operations end when ctx ends, and each one after limit (0: no limit) with vfs.ErrNoAnswer,
// even if the file system hangs. The same applies to its writers and readers.
func (r *Repository) Within(ctx context.Context, limit time.Duration) *Repository {
	w := *r
	w.lookIn(r.over(r.cfg.retrying(ctx, r.bounds.Within(ctx, r.cfg.FS, limit))))
	return &w
}

// Config returns how this process uses the repository, defaults applied.
func (r *Repository) Config() Config { return r.cfg }

// NewEncoder returns an encoder that compresses runs as configured, and encrypts them if the
// repository is encrypted.
func (r *Repository) NewEncoder() (*pack.Encoder, error) {
	algorithm, err := pack.ParseAlgorithm(r.cfg.Compression)
	if err != nil {
		return nil, err
	}
	encoder, err := pack.NewEncoder(algorithm, r.cfg.Workers)
	if err != nil {
		return nil, err
	}
	encoder.Domain = r.files.Domain
	return encoder, nil
}

// The names of files and directories, as FORMAT.md explains them.
const (
	recordName = "fermata-repository"
	keysName   = "keys"
	keySuffix  = ".key"
	// condemnedSuffix follows the name of a key's file while the key is being removed.
	condemnedSuffix = ".condemned"
)

func (r *Repository) recordPath() string { return filepath.Join(r.cfg.Dir, recordName) }

// record is the body of the file that makes a directory a repository.
type record struct {
	ID        string `json:"id"` // random, 32 hexadecimal digits
	Hash      string `json:"hash"`
	PageBytes int    `json:"page_bytes"`
	Cipher    string `json:"cipher,omitempty"` // only in an encrypted repository
}

const hashName = "sha-256"

// Versions of the repository's record.
const (
	plainRecord     = 1
	encryptedRecord = 2
)

func recordKind(version uint32) frame.Kind {
	return frame.Kind{Name: "repository record", Magic: [8]byte{'F', 'M', 'R', 'E', 'P', 'O', 'S', 'I'}, Version: version, MaxBody: 4096}
}

// Create makes an empty repository in cfg.Dir. It creates that directory if the parent
// exists. A crash leaves either a repository, or a directory in which Create can be called
// again.
//
// On error: ErrExists if there is a repository, ErrNoHardLinks, or the error of the file
// system.
func Create(ctx context.Context, cfg Config) (*Repository, error) {
	r, err := prepare(cfg)
	if err != nil {
		return nil, fmt.Errorf("create repository: %w", err)
	}
	if err := r.create(ctx); err != nil {
		return nil, fmt.Errorf("create repository %s: %w", cfg.Dir, err)
	}
	r.lookIn(r.over(r.files.FS))
	return r, nil
}

func (r *Repository) create(ctx context.Context) error {
	if _, err := r.files.FS.Stat(r.recordPath()); err == nil {
		return ErrExists
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if r.wasUsed() { // with a new identity, no sweep would free the packs
		if _, err := r.files.FS.Stat(r.recordPath()); err == nil { // another Create was faster
			return ErrExists
		}
		return durable.RecordLost(ErrExists)
	}
	if err := r.files.ProbeLinks(); err != nil {
		return err
	}
	if err := r.makeDirs(ctx); err != nil {
		return err
	}
	id, err := r.files.Names.Hex(16)
	if err != nil {
		return err
	}
	r.id = id
	if r.cfg.Key != nil {
		if r.files.Domain, err = seal.NewDomain(); err != nil {
			return err
		}
		if err := r.writeKey(*r.cfg.Key); err != nil {
			return err
		}
	}
	data, err := r.encodeRecord()
	if err != nil {
		return err
	}
	err = r.files.Create(r.cfg.Dir, r.recordTemp(id), recordName, data)
	if durable.IsTaken(err) {
		return ErrExists
	}
	if err != nil {
		return err
	}
	return r.identify()
}

func (r *Repository) identify() (err error) {
	r.identity, err = durable.ReadIdentity(r.files.FS, r.recordPath(), recordKind(plainRecord).MaxLen())
	return err
}

// CheckPresent returns an error, usually ErrAway, unless the repository's own record can be read now.
func (r *Repository) CheckPresent() error { return r.identity.Check(r.files.FS) }

func (r *Repository) makeDirs(ctx context.Context) error {
	if err := r.files.Ensure(r.cfg.Dir); err != nil {
		return err
	}
	if err := catalog.Prepare(r.files); err != nil {
		return err
	}
	if err := r.Packs.Prepare(ctx, r.cfg.PrepareDir); err != nil {
		return err
	}
	return r.files.FS.SyncDir(r.cfg.Dir)
}

// Open opens the repository in cfg.Dir. It reads only the repository's record and key. Call
// Refresh before NewWriter, so that pages in the repository are not stored again.
//
// On error: ErrNotRepository, ErrNewerFormat, ErrCorrupt, ErrKeyMissing, ErrWrongKey,
// ErrNotEncrypted, or the error of the file system.
func Open(_ context.Context, cfg Config) (*Repository, error) {
	r, err := prepare(cfg)
	if err != nil {
		return nil, fmt.Errorf("open repository: %w", err)
	}
	err = r.identify()
	var rec record
	if err == nil {
		rec, err = decodeRecord(r.identity.Record)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err = errors.Join(ErrNotRepository, err); r.wasUsed() {
			err = durable.RecordLost(err)
		}
	case errors.Is(err, ErrCorrupt):
		err = fmt.Errorf("%w; run fermata repo repair", err)
	case err == nil:
		r.id, r.files = rec.ID, r.over(r.files.FS)
		err = r.unlock(rec.Cipher != "")
	}
	if err != nil {
		return nil, fmt.Errorf("open repository %s: %w", cfg.Dir, err)
	}
	r.lookIn(r.files)
	return r, nil
}

// unlock reads the data key of an encrypted repository. If a key is configured, it refuses a
// repository that is not encrypted: somebody may have put it there to collect secrets.
func (r *Repository) unlock(encrypted bool) error {
	switch {
	case encrypted && r.cfg.Key == nil:
		return ErrKeyMissing
	case encrypted:
		return r.openDomain()
	case r.cfg.Key != nil:
		return ErrNotEncrypted
	default:
		return nil
	}
}

// decodeRecord decodes a repository's record.
//
// On error: damage, or ErrNewerFormat.
func decodeRecord(data []byte) (rec record, err error) {
	kind := recordKind(plainRecord)
	body, err := kind.Decode(data)
	encrypted := errors.Is(err, ErrNewerFormat)
	if encrypted {
		body, err = recordKind(encryptedRecord).Decode(data)
	}
	if err != nil {
		return record{}, err
	}
	if err := json.Unmarshal(body, &rec); err != nil {
		return record{}, damage.New(kind.Name, err)
	}
	if raw, err := hex.DecodeString(rec.ID); err != nil || len(raw) != 16 {
		return record{}, damage.New(kind.Name, fmt.Errorf("id %.80q", rec.ID))
	}
	if rec.Hash != hashName || rec.PageBytes != object.PageBytes || encrypted && rec.Cipher != cipherName {
		return record{}, fmt.Errorf("hash %.40q over pages of %d bytes, cipher %.40q: %w", rec.Hash, rec.PageBytes, rec.Cipher, ErrNewerFormat)
	}
	if !encrypted {
		rec.Cipher = ""
	}
	return rec, nil
}

// ID returns the identifier of the repository, which is random and never changes.
func (r *Repository) ID() string { return r.id }

// RecordPath returns the path of the file that makes the directory a repository.
func (r *Repository) RecordPath() string { return r.recordPath() }

// Created returns when the file was written that makes the directory a repository.
func (r *Repository) Created() (time.Time, error) {
	info, err := r.files.FS.Stat(r.recordPath())
	return info.Modified, err
}
