// Package cache keeps the file systems of container images, so that each is converted once. It removes none that is
// whole, because checkpoints may depend on it.
//
// The cache is a directory that all nodes share. Each user has a private one in it, named by the user's ID, with these:
//
//	NAME/root           the file system
//	NAME/image.json     its description, whose SHA-256 is NAME; so a path never gets other bytes
//	NAME/stop-signal    what the description lacks, because it must stay the same in all releases
//	NAME/service.json   likewise
//	NAME/complete       says that no release has left out files; see review
//	source-IDENTITY     a symbolic link to NAME
//	KIND-SHA256         a kernel or a RAM disk
//	boot-PAIR.KIND      a symbolic link to that; see Boot
//	.lock-IDENTITY      lets one process convert, while the others wait
//	.new-IDENTITY-…     becomes NAME by a rename
//	.new-IDENTITY-kept  what has arrived from a registry, until the entry exists
//
// Only speed depends on the locks, because some file systems keep them for each node, or have none.
package cache

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source"
	"fermata/internal/atomicfile"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	rootFile, descriptionFile = "root", "image.json"
	lockPrefix, newPrefix     = ".lock-", ".new-"
	sourcePrefix              = "source-"

	// abandoned is the age at which the unfinished work of another node is removed.
	abandoned = 48 * time.Hour
)

// Entry is an image in the cache.
type Entry struct {
	source.Root
	SizeBytes int64  `json:"size_bytes"`
	SHA256    string `json:"sha256"` // of its file system
	Path      string `json:"-"`      // of its file system

	// Identity is that of the image for which Get has returned the entry.
	Identity string `json:"-"`
	// StopSignal ends the program. It is spelled as in the image's configuration, and empty if that has none.
	StopSignal string `json:"-"`
	// Service is empty until ReadService has set it.
	Service source.Service `json:"-"`
	// SignalUnknown says why neither the cache nor the source could tell StopSignal.
	SignalUnknown error `json:"-"`
	// Unreviewed is the error that kept Get from checking an older release's entry for missing files.
	Unreviewed error `json:"-"`
}

// Cache is the path of a user's private directory.
type Cache string

func (c Cache) path(names ...string) string {
	return filepath.Join(append([]string{string(c)}, names...)...)
}

// Get returns the entry of an image, and converts that if it is missing. It calls waits if another process does so.
func (c Cache) Get(ctx context.Context, image source.Image, p source.Progress, waits func()) (Entry, error) {
	release := c.keepLayers(image)
	e, err := c.get(ctx, image, p, waits)
	if err == nil && !isComplete(e) {
		e, err = c.review(ctx, e, image, p, waits)
	}
	if err != nil {
		return e, err
	}
	release()
	e.Identity = image.Identity()
	if e.StopSignal, e.SignalUnknown = stopSignal(ctx, filepath.Dir(e.Path), image); e.SignalUnknown != nil {
		return e, ctx.Err()
	}
	return e, nil
}

func (c Cache) get(ctx context.Context, image source.Image, p source.Progress, waits func()) (e Entry, err error) {
	identity := image.Identity()
	if e, err := c.find(identity); !errors.Is(err, fs.ErrNotExist) {
		c.sweep("", false)
		return e, err
	}
	err = c.alone(ctx, identity, waits, func(prefix string) (err error) {
		if e, err = c.find(identity); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		failure := c.convertIn(ctx, prefix, image, rootfs.Current, p, c.offering(image))
		// Where locks are per node, the entry of another may be what has used up the quota.
		if e, err = c.find(identity); failure != nil && (err != nil || fault.ClassOf(failure) != fault.NoSpace) {
			return failure
		}
		return err
	})
	return e, err
}

// alone calls work while it holds the lock of an image. The name of a directory for that work must begin with prefix.
func (c Cache) alone(ctx context.Context, identity string, waits func(), work func(prefix string) error) error {
	lock, locked, err := c.lock(ctx, identity, waits)
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }() // it has no content
	host, err := os.Hostname()
	if err != nil {
		return err
	}
	own := newPrefix + identity + "-" + host + "+"
	c.sweep(own, locked) // reading the directory also makes NFS forget that a name was missing
	return work(own)
}

// find returns fs.ErrNotExist if a part of the entry is missing, as after the purge of a scratch file system.
func (c Cache) find(identity string) (e Entry, err error) {
	name, err := os.Readlink(c.path(sourcePrefix + identity))
	if err != nil {
		return e, err
	}
	description, err := os.ReadFile(c.path(name, descriptionFile))
	if err != nil {
		return e, err
	}
	e, is := Described(c.path(name, rootFile), description)
	if !is {
		return e, c.damaged(name)
	}
	info, err := os.Stat(e.Path)
	if err == nil && info.Size() != e.SizeBytes {
		err = c.damaged(name)
	}
	return e, err
}

func nameOf(description []byte) string { return fmt.Sprintf("%x", sha256.Sum256(description)) }

func (c Cache) damaged(name string) error {
	return fault.WithHint(fault.New(fault.Corrupt, "%s is damaged", c.path(name)), "remove it")
}

// lock returns the file that holds the lock. locked is false if the file system has none.
func (c Cache) lock(ctx context.Context, identity string, waits func()) (f *os.File, locked bool, err error) {
	if f, err = os.OpenFile(c.path(lockPrefix+identity), os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return nil, false, err
	}
	tell := sync.OnceFunc(waits)
	if err := wait.Backoff(ctx, 20*time.Millisecond, time.Second, func() (bool, error) {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		busy := errors.Is(err, unix.EWOULDBLOCK)
		if locked = err == nil; busy {
			tell()
		}
		return !busy, nil
	}); err != nil {
		return nil, false, errors.Join(err, f.Close())
	}
	return f, locked, nil
}

// sweep removes the work of processes that have died. With the lock, that is all whose name begins with own.
func (c Cache) sweep(own string, locked bool) {
	entries, _ := os.ReadDir(string(c)) // the next call tries again
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), newPrefix) {
			continue
		}
		info, err := e.Info()
		if locked && strings.HasPrefix(e.Name(), own) || err == nil && time.Since(info.ModTime()) > abandoned {
			_ = os.RemoveAll(c.path(e.Name()))
		}
	}
}

// convertIn converts an image in a new directory, whose name begins with prefix. It removes what keep leaves of that.
func (c Cache) convertIn(ctx context.Context, prefix string, image source.Image, edition rootfs.Edition,
	p source.Progress, keep func(dir, name string, e Entry) error) (err error) {
	dir, err := os.MkdirTemp(string(c), prefix)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	e, err := convert(ctx, dir, image, edition, p)
	if err != nil {
		return err
	}
	description, err := e.Description()
	if err == nil {
		err = atomicfile.Write(filepath.Join(dir, descriptionFile), description, atomicfile.Options{Mode: 0o400, Sync: true})
	}
	if err := errors.Join(err, atomicfile.SyncDir(dir)); err != nil {
		return err
	}
	return keep(dir, nameOf(description), e)
}

// publish makes a directory the entry with a name. Of one that exists, it only adds the missing files, because guests
// may be using the others.
func (c Cache) publish(dir, name string) error {
	for _, path := range []string{c.path(name), c.path(name, rootFile), c.path(name, descriptionFile)} {
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			if _, err := os.Readlink(path); err == nil { // a site has moved it to a tier that was purged
				_ = os.Remove(path) // or the next step fails
			}
		}
	}
	err := os.Rename(dir, c.path(name))
	if !errors.Is(err, fs.ErrExist) {
		return cmp.Or(err, atomicfile.SyncDir(string(c)))
	}
	for _, file := range []string{rootFile, descriptionFile} {
		if _, err := os.Stat(c.path(name, file)); err == nil {
			continue
		}
		if err := os.Link(filepath.Join(dir, file), c.path(name, file)); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return atomicfile.SyncDir(c.path(name))
}

// convert writes the file system of an entry to a directory, and makes its content durable.
func convert(ctx context.Context, dir string, image source.Image, edition rootfs.Edition,
	p source.Progress) (e Entry, err error) {
	root, err := os.OpenFile(filepath.Join(dir, rootFile), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o400)
	if err != nil {
		return e, err
	}
	defer func() { err = errors.Join(err, root.Close()) }()
	scratch, err := os.CreateTemp(dir, "scratch")
	if err != nil {
		return e, err
	}
	e.Root, err = image.Write(ctx, rootfs.Target{Image: root, Scratch: scratch, Edition: edition}, p)
	if err := errors.Join(err, scratch.Close(), os.Remove(scratch.Name())); err != nil {
		return e, err
	}
	err = errors.Join(e.measure(ctx, root, p), root.Sync())
	return e, err
}

// measure sets the size and the digest of the file system.
func (e *Entry) measure(ctx context.Context, root *os.File, p source.Progress) (err error) {
	if e.SizeBytes, err = root.Seek(0, io.SeekEnd); err != nil {
		return err
	}
	const step = 64 << 20
	sum, buffer := sha256.New(), make([]byte, 1<<20)
	for done := int64(0); done < e.SizeBytes && err == nil; done += step {
		p("hash", done, e.SizeBytes)
		_, err = io.CopyBuffer(sum, io.NewSectionReader(root, done, step), buffer)
		err = cmp.Or(err, ctx.Err())
	}
	e.SHA256 = fmt.Sprintf("%x", sum.Sum(nil))
	return err
}
