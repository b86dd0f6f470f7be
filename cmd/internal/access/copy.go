package access

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// filesAtOnce hides the round trips that each small file takes.
	filesAtOnce = 8
	// maxDepth and maxEntries stop a guest that makes up directories without end.
	maxDepth   = 256
	maxEntries = 1 << 20
	// stallTime is how long a copy may stand still before it asks whether the node has paused the guest.
	stallTime = 5 * time.Second
)

// Copied counts what a copy has written.
type Copied struct {
	Files   int // regular files and symbolic links
	Bytes   int64
	Skipped []string // devices, sockets and pipes inside the directories
}

// CopyOptions are the choices of a copy.
type CopyOptions struct {
	Progress func(done, total int64) // may be nil
	// FollowLinks replaces the links inside directories by what they lead to, if that is a file or a directory. It
	// works only for CopyIn.
	FollowLinks bool
	// Omit, if set, names the entries of directories that are left out.
	Omit func(name string) bool
	// Notes, if set, names a directory for this guest alone, in which CopyIn notes how far it has got with large files.
	// A later copy with the same directory goes on from there, unless the source has changed. Errors leave the parts.
	Notes string
	// Flush makes CopyIn wait until the copy is on the guest's disks, unless that lacks the command sync.
	Flush bool
}

// CopyIn copies files and directories of this machine to the guest. Like cp -r, it puts them into the directory to if
// that exists, and otherwise gives the only source that name. It keeps permissions, the times of files, symbolic
// links inside directories, and holes. A file gets its name when it is complete.
func (s *Session) CopyIn(ctx context.Context, from []string, to string, o CopyOptions) (Copied, error) {
	return s.copy(ctx, func(ctx context.Context, g inGuest, c *copier) error {
		return c.copyIn(ctx, g, from, to, o)
	})
}

func (c *copier) copyIn(ctx context.Context, g inGuest, from []string, to string, o CopyOptions) error {
	c.from, c.to, c.transfer, c.CopyOptions = local{}, g, g.upload, o
	if err := c.plan(ctx, named(from...), resolve(to)); err != nil {
		return err
	}
	if err := c.write(ctx); err != nil || !o.Flush {
		return err
	}
	return g.flush(ctx, c.entries)
}

// CheckSources returns the error that CopyIn would return for a missing source, without waiting for a login.
func CheckSources(ctx context.Context, from []string) error {
	for _, name := range from {
		if _, err := (local{}).Stat(name); err != nil {
			return local{}.failure(ctx, name, err)
		}
	}
	return nil
}

// CopyOut is the reverse of CopyIn. The sources may be patterns. The guest cannot make it write outside to.
func (s *Session) CopyOut(ctx context.Context, from []string, to string, o CopyOptions) (Copied, error) {
	return s.copy(ctx, func(ctx context.Context, g inGuest, c *copier) error {
		c.from, c.to, c.transfer, c.CopyOptions = g, local{}, g.download, o
		sources := g.expand(from)
		if err := c.plan(ctx, sources, to); err != nil {
			return err
		}
		if err := c.spareOwnKeys(sources); err != nil {
			return err
		}
		return c.write(ctx)
	})
}

func (s *Session) copy(ctx context.Context, run func(context.Context, inGuest, *copier) error) (Copied, error) {
	defer s.enter()()
	c := copier{stride: usualStride}
	var paused error
	var watch sync.WaitGroup
	watching, stop := context.WithCancel(ctx)
	watch.Go(func() {
		if paused = s.whenPaused(watching, &c); paused != nil {
			s.end()
		}
	})
	g, err := s.files(ctx)
	if err == nil {
		err = run(ctx, g, &c)
		_ = g.Close() // every file is closed
	}
	stop()
	if watch.Wait(); err != nil && paused != nil {
		err = paused
	}
	return c.copied, err
}

// whenPaused returns an error once the node has paused the guest for good, as it does when its own disk is full. It
// returns nil when ctx ends.
func (s *Session) whenPaused(ctx context.Context, c *copier) error {
	for before := int64(-1); wait.For(ctx, stallTime) == nil; {
		c.mu.Lock()
		now := c.copied.Bytes
		c.mu.Unlock()
		if now != before {
			before = now
			continue
		}
		cluster, _ := s.op.GetCluster(ctx, &api.GetClusterRequest{Name: s.guest.Cluster}) // the next turn asks again
		for _, g := range cluster.GetGuests() {
			paused := g.GetState() == api.GuestState_GUEST_STATE_PAUSED && g.GetReason() != ""
			if g.GetName() == s.guest.Name && paused && !g.GetAwaitsImage() { // an outage must not fail a job's staging
				return fault.WithHint(fault.New(fault.Aborted, "node %s has paused the guest: %s", g.GetNode(), g.GetReason()),
					"copy again when it runs")
			}
		}
	}
	return nil
}

// entry is one file, link or directory to copy.
type entry struct {
	from, to string
	info     fs.FileInfo
}

// copier makes one copy, in either direction.
type copier struct {
	CopyOptions
	from, to tree
	transfer func(ctx context.Context, e entry, temporary string, count func(int) error) error
	entries  []entry // each directory precedes its contents
	total    int64
	opened   []lastMode
	stride   int64 // of uploads with Notes

	mu     sync.Mutex
	copied Copied // guarded by mu
}

// spareOwnKeys refuses to copy into the user's own .ssh as a part of another directory. Each guest's home has the
// cluster's keys, which would replace the user's.
func (c *copier) spareOwnKeys(sources []source) error {
	home, homeErr := os.UserHomeDir()
	own, err := os.Stat(filepath.Join(home, ".ssh"))
	if homeErr != nil || err != nil {
		return nil // it has no keys to lose
	}
	for _, e := range c.entries {
		if path.Base(e.to) != ".ssh" || slices.ContainsFunc(sources, func(s source) bool { return s.name == e.from }) {
			continue
		}
		if there, err := os.Stat(e.to); err == nil && os.SameFile(there, own) {
			return fault.WithHint(fault.New(fault.Exists, "%s would replace your own ssh keys", c.from.shown(e.from)),
				"copy into another directory, or use *, which leaves out hidden names")
		}
	}
	return nil
}

// write carries out the plan.
func (c *copier) write(ctx context.Context) (err error) {
	defer func() { err = cmp.Or(err, c.closeDirectories(ctx)) }()
	// All directories come first. So no link that this copy makes can be the parent of a later file.
	for _, e := range c.entries {
		if e.info.IsDir() {
			if err := c.directory(ctx, e); err != nil {
				return err
			}
		}
	}
	group, gctx := errgroup.WithContext(ctx)
	group.SetLimit(filesAtOnce)
	for _, e := range c.entries {
		if !e.info.IsDir() && gctx.Err() == nil {
			group.Go(func() error { return c.file(gctx, e) })
		}
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}

// plan lists all entries, so that a missing source is found before anything is written.
func (c *copier) plan(ctx context.Context, from []source, to string) error {
	there, err := c.to.Stat(to)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return c.to.failure(ctx, to, err)
	}
	into := err == nil && there.IsDir()
	sources := map[string]string{} // by destination
	for _, s := range from {
		name := s.name
		info, err := c.from.Stat(name)
		if s.matched && (err != nil || !isContent(info)) { // one stray entry must not stop the others
			info, err = c.from.Lstat(name)
		}
		if err != nil {
			return c.from.failure(ctx, name, err)
		}
		e := entry{from: name, to: to, info: info}
		switch base := path.Base(name); {
		case !isContent(info) && !s.matched:
			return fault.New(fault.Invalid, "%s is neither a file nor a directory", c.from.shown(name))
		case into && (base == "." || base == ".." || base == "/"):
			e.to = to + "/." // the contents
		case into:
			e.to = below(to, base)
			if other, taken := sources[e.to]; taken {
				return fault.New(fault.Invalid, "%s and %s would get the same name", c.from.shown(other), c.from.shown(name))
			}
			sources[e.to] = name
		case len(from) > 1, strings.HasSuffix(to, "/") && !info.IsDir():
			return fault.WithHint(fault.New(fault.NotFound, "%s: no such directory", c.to.shown(to)), "create it first")
		}
		if err := c.walk(ctx, e, nil); err != nil {
			return err
		}
	}
	return nil
}

// below does not clean the path, because .. may follow a symbolic link.
func below(dir, name string) string { return strings.TrimSuffix(dir, "/") + "/" + name }

func (c *copier) walk(ctx context.Context, e entry, above []fs.FileInfo) error {
	switch mode := e.info.Mode(); {
	case ctx.Err() != nil:
		return ctx.Err()
	case len(above) > maxDepth || len(c.entries) == maxEntries:
		return fault.WithHint(fault.New(fault.Invalid, "more than %d files, or directories deeper than %d",
			maxEntries, maxDepth), "copy an archive")
	case mode.IsRegular():
		c.total += e.info.Size()
	case !mode.IsDir() && mode&fs.ModeSymlink == 0:
		c.copied.Skipped = append(c.copied.Skipped, c.from.shown(e.from))
		return nil
	}
	if c.entries = append(c.entries, e); !e.info.IsDir() {
		return nil
	}
	infos, err := c.from.ReadDir(e.from)
	if err != nil {
		return c.from.failure(ctx, e.from, err)
	}
	above = append(above, e.info)
	for _, info := range infos {
		name := info.Name()
		if name == "" || name == "." || name == ".." || strings.Contains(name, "/") {
			return fault.New(fault.Invalid, "%s has an entry with the impossible name %q", c.from.shown(e.from), name)
		}
		if c.Omit != nil && c.Omit(name) {
			continue
		}
		if err := c.walk(ctx, c.followed(entry{below(e.from, name), below(e.to, name), info}, above), above); err != nil {
			return err
		}
	}
	return nil
}

// followed applies FollowLinks. A link to one of the directories above it stays, because its copy would never end.
func (c *copier) followed(e entry, above []fs.FileInfo) entry {
	if c.FollowLinks && e.info.Mode()&fs.ModeSymlink != 0 {
		info, err := c.from.Stat(e.from)
		if err == nil && isContent(info) &&
			!slices.ContainsFunc(above, func(dir fs.FileInfo) bool { return os.SameFile(dir, info) }) {
			e.info = info
		}
	}
	return e
}

func isContent(info fs.FileInfo) bool { return info.IsDir() || info.Mode().IsRegular() }

func (c *copier) directory(ctx context.Context, e entry) error {
	there, err := c.to.Lstat(e.to)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err == nil && !there.IsDir():
		return fault.New(fault.Exists, "%s exists, and is not a directory", c.to.shown(e.to))
	case errors.Is(err, fs.ErrNotExist):
		if err = c.to.Mkdir(e.to); err == nil {
			err = c.open(e.to, modeOf(e))
		}
	case err == nil && there.Mode().Perm() == modeOf(e) && modeOf(e)&filling != filling: // as an earlier copy leaves it
		_ = c.open(e.to, there.Mode()) // if it is another user's, writing says so
	}
	if err != nil {
		return c.to.failure(ctx, e.to, err)
	}
	return nil
}

// file writes a file or link under a temporary name, and renames it.
func (c *copier) file(ctx context.Context, e entry) (err error) {
	// A rename would replace even /dev/null.
	if there, err := c.to.Lstat(e.to); err == nil && !there.Mode().IsRegular() &&
		there.Mode().Type() != e.info.Mode().Type() {
		return fault.WithHint(fault.New(fault.Exists, "%s exists, and is not a regular file", c.to.shown(e.to)),
			"remove it, or choose another name")
	}
	if g, in := c.to.(inGuest); in && c.Notes != "" && e.info.Mode().IsRegular() && e.info.Size() > c.stride {
		return c.uploadContinued(ctx, g, e)
	}
	dir, _ := path.Split(e.to)
	temporary := dir + ".fermata-" + rand.Text()[:12] + ".part"
	defer func() {
		if err != nil {
			_ = c.to.Remove(temporary) // it may not exist, or the connection may be gone
		}
	}()
	if e.info.Mode().IsRegular() {
		if err := c.transfer(ctx, e, temporary, func(n int) error { return c.count(ctx, 0, n) }); err != nil {
			return err
		}
		err = c.to.Chtimes(temporary, time.Now(), e.info.ModTime())
	} else {
		var target string
		if target, err = c.from.ReadLink(e.from); err != nil {
			return c.from.failure(ctx, e.from, err)
		}
		err = c.to.Symlink(target, temporary)
	}
	if err == nil {
		err = c.to.PosixRename(temporary, e.to)
	}
	if err != nil {
		return c.to.failure(ctx, e.to, err)
	}
	return c.count(ctx, 1, 0)
}

// count records progress, and returns an error if the copy is to end.
func (c *copier) count(ctx context.Context, files, bytes int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.copied.Files += files
	c.copied.Bytes += int64(bytes)
	if c.Progress != nil {
		c.Progress(c.copied.Bytes, max(c.total, c.copied.Bytes)) // a file may grow
	}
	return ctx.Err()
}
