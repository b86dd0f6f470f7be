package tier

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"os"
	"sync"
	"sync/atomic"

	"fermata/imageio/pack"
	"fermata/imageio/vfs"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	rules "fermata/protocol/tier"
)

func newChecksum() hash.Hash32 { return crc32.New(crc32.MakeTable(crc32.Castagnoli)) }

// packFS is the file system through which the packs of one chain get into the tier. It counts their bytes, computes
// their checksums, and puts them on the shelf when they get their final names. The chain must be in use.
type packFS struct {
	heldFS
	chain   rules.Chain
	limited bool // by the size of the tier; a restart must not fail for that

	trail atomic.Pointer[trail] // learns of each new pack; may be nil

	mu         sync.Mutex
	unfinished map[string]*packFile // guarded by mu; by path
}

func (s *Store) packFS(c rules.Chain, limited bool) *packFS {
	return &packFS{heldFS: heldFS{store: s}, chain: c, limited: limited, unfinished: map[string]*packFile{}}
}

// packFile is a pack that is being written.
type packFile struct {
	vfs.File
	fs   *packFS
	size int64
	sum  hash.Hash32

	growing *growingPack // may be nil
}

// Write implements vfs.File.
func (f *packFile) Write(p []byte) (int, error) {
	if err := f.fs.store.reserve(int64(len(p)), f.fs.limited); err != nil {
		return 0, err
	}
	n, err := f.File.Write(p)
	f.size += int64(n)
	_, _ = f.sum.Write(p[:n]) // never fails
	f.growing.grown()
	return n, errors.Join(err, f.fs.store.reserve(int64(n-len(p)), false))
}

// Create implements vfs.FS.
func (t *packFS) Create(name string) (vfs.File, error) {
	file, err := t.heldFS.Create(name)
	if err != nil {
		return nil, err
	}
	f := &packFile{File: file, fs: t, sum: newChecksum(), growing: t.trail.Load().add(name)}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unfinished[name] = f
	return f, nil
}

// take returns an unfinished pack, or nil, and forgets it.
func (t *packFS) take(name string) *packFile {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.unfinished[name]
	if f != nil {
		delete(t.unfinished, name)
		f.growing.end()
	}
	return f
}

// Remove implements vfs.FS.
func (t *packFS) Remove(name string) error {
	if f := t.take(name); f != nil {
		_ = t.store.reserve(-f.size, false) // never fails
	}
	return t.heldFS.Remove(name)
}

// Rename implements vfs.FS.
func (t *packFS) Rename(temp, final string) error {
	id, isPack := packOf(final)
	if !isPack {
		return fmt.Errorf("%s is no transient pack", final)
	}
	s := t.store
	s.naming.Lock()
	defer s.naming.Unlock()
	if err := s.held.rename(temp, final); err != nil {
		return err
	}
	f := t.take(temp)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.forget(id) // it may replace another copy
	s.packs[id] = &api.TierPack{Id: id[:], SizeBytes: uint64(f.size), Crc32C: f.sum.Sum32()}
	s.shelf.AddPack(t.chain, id)
	return nil
}

// receive stores a pack whose bytes copyTo writes. The part that names it makes its name durable.
func (t *packFS) receive(id pack.ID, copyTo func(io.Writer) error) error {
	final := t.store.packPath(id)
	temp := final + "." + rand.Text()
	f, err := t.Create(temp)
	if err != nil {
		return err
	}
	if err = copyTo(f); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = t.Rename(temp, final)
	}
	if err != nil {
		return errors.Join(err, t.Remove(temp))
	}
	return nil
}

// chunkBytes is the most that one message of FetchPack carries. The message then fits a small buffer of gRPC's pool,
// and its copies stay in the processor's cache.
const chunkBytes = 32<<10 - 128

// eachChunk reads a pack. A chunk is valid until send returns.
func (s *Store) eachChunk(id pack.ID, send func(*api.PackChunk) error) error {
	f, err := os.Open(s.packPath(id))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // we have only read from it
	buf := vfs.NewBuffer()
	defer buf.Release()
	for {
		n, err := f.Read(buf[:chunkBytes])
		if err == io.EOF {
			return nil
		}
		if err == nil {
			err = send(&api.PackChunk{Pack: id[:], Data: buf[:n]})
		}
		if err != nil {
			return err
		}
	}
}

// check reads all of the node's copy of a pack.
//
// On error: errDamaged or errNoCopy, unless the copy may be intact.
func (s *Store) check(id pack.ID, want *api.TierPack) error {
	sum, got := newChecksum(), &api.TierPack{}
	err := s.readCopy(id, func(c *api.PackChunk) error {
		got.SizeBytes += uint64(len(c.Data))
		_, err := sum.Write(c.Data)
		return err
	})
	if got.Crc32C = sum.Sum32(); err == nil && !samePack(got, want) {
		return errDamaged
	}
	return err
}

// What is known for sure about a node's copy of a pack. Every other error leaves open whether it is intact.
var (
	errDamaged = errors.New("its copy is damaged")
	errNoCopy  = fault.New(fault.NotFound, "it has no copy")
)

// readCopy is eachChunk for a pack that the node may not have.
//
// On error: errNoCopy if the directory of the tier is there, and lacks the pack.
func (s *Store) readCopy(id pack.ID, send func(*api.PackChunk) error) error {
	if err := s.reachable(); err != nil {
		return err
	}
	if !s.has(id) {
		return errNoCopy
	}
	err := s.eachChunk(id, send)
	if errors.Is(err, os.ErrNotExist) {
		return cmp.Or(s.reachable(), errNoCopy)
	}
	return err
}
