package hostfile

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/basefile"
	"fermata/imageio/vfs"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

// An allowed directory may be the top of a parallel file system, so a search has limits.
const (
	maxSearchEntries = 20_000 // names in directories; each costs a request to a metadata server
	maxSearchReads   = 8      // files of the right size that are read to learn their digests

	// nearBudget bounds the search near a file's old path. Even listing a directory hangs if an
	// unrelated file system that hangs is mounted in it.
	nearBudget = 3 * time.Second
)

// OpenDisk opens the base images of a disk. If the guest's image lists them, it accepts only files
// with the same content, and searches for those that are not where the specification says. It
// then adds them to bases, unless that is nil.
//
// On error it returns the images that it has opened, and the caller must close them too.
func (m *Images) OpenDisk(ctx context.Context, image *api.GuestImage, d *api.DiskSpec, bases *Bases) (*qemu.Image, error) {
	then := ofDisk(d.Name, image.GetFiles())
	chain, err := m.files.OpenChain(ctx, d.Path, qemu.DiskFormat(d.Format))
	if err == nil {
		err = m.Check(ctx, image, d.Name, chain)
	}
	if len(then) == 0 {
		return chain, err
	}
	if class := fault.ClassOf(err); class == fault.Mismatch || class == fault.Invalid || class == fault.Denied {
		var paths []string
		for _, was := range then[:min(len(then), qemu.MaxBacking+1)] {
			path, findErr := m.find(ctx, fileOf(was), d.Path)
			if findErr != nil && class == fault.Mismatch { // err describes the file
				return chain, fmt.Errorf("%w, or copy it into a directory of allowed_paths", err)
			}
			if findErr != nil {
				return chain, fmt.Errorf("%w; %s: %s", err, fileOf(was), findErr.Error())
			}
			paths = append(paths, path)
		}
		m.files.CloseChain(chain)
		if chain, err = m.files.openChainAt(ctx, d.Path, qemu.DiskFormat(d.Format), paths); err == nil {
			err = m.Check(ctx, image, d.Name, chain)
		}
	}
	if err == nil && bases != nil {
		bases.add(then, chain)
	}
	return chain, err
}

func fileOf(f *api.BaseFile) basefile.File {
	var sum [sha256.Size]byte
	copy(sum[:], f.GetSha256())
	return basefile.File{Size: int64(f.GetSizeBytes()), SHA256: sum, Path: f.GetPath()}
}

// Open implements basefile.Finder. It opens only a file whose digest this agent has seen. It acts as the
// agent, because the repository reads only pages that a guest has had. Where root may not read the file, as on
// NFS with root_squash, it acts as the user whose job has named it.
func (m *Images) Open(ctx context.Context, f basefile.File) (*basefile.Reader, error) {
	ctx = context.WithValue(As(ctx, nil), exemptKey{}, len(m.files.exempt) > 0) // the rules have admitted it before
	was, ok := m.digests.placeOf(f)
	if !ok {
		return nil, errors.New("this node has not looked for it yet")
	}
	file, err := m.files.open(ctx, was.path)
	if errors.Is(err, fs.ErrPermission) && was.user != nil {
		file, err = m.files.open(As(ctx, was.user), was.path)
	}
	if err != nil {
		return nil, err
	}
	is, err := m.digests.stat(ctx, file)
	if is.SHA256 = was.SHA256; err == nil && is != was.Digest {
		err = fmt.Errorf("%s has changed", was.path)
	}
	if err != nil {
		m.files.close(file)
		return nil, err
	}
	return &basefile.Reader{File: file, Bounds: m.files.boundsOf(was.path), Limit: m.files.limit}, nil
}

// Places returns the paths at which Open looks for files, by their SHA-256 in hexadecimal digits.
func (m *Images) Places() map[string]string {
	paths := map[string]string{}
	for sum, p := range m.digests.places.Range {
		paths[sum.(string)] = p.(place).path
	}
	return paths
}

// Find implements basefile.Finder.
func (m *Images) Find(ctx context.Context, f basefile.File) error {
	if r, err := m.Open(ctx, f); err == nil {
		r.Close()
		return nil
	}
	_, err := m.find(As(ctx, nil), f, f.Path)
	if user, _ := ctx.Value(userKey{}).(*api.User); err != nil && user != nil {
		_, err = m.find(ctx, f, f.Path)
	}
	return err
}

// find returns the path of an allowed file with the content of f. It tries likely paths first,
// among them hint. Then it searches near them, and in all allowed directories. The limits of a search
// do not hide a file that an import has put into one of those.
func (m *Images) find(ctx context.Context, f basefile.File, hint string) (string, error) {
	reads := 0
	tried := map[string]bool{"": true}
	matches := func(path string) bool {
		if tried[path] {
			return false
		}
		tried[path] = true
		file, err := m.files.open(ctx, path)
		if err != nil {
			return false
		}
		defer m.files.close(file)
		is, known, err := m.digests.remembered(ctx, file)
		counts := !known && filepath.Base(path) != f.ContentName()
		if err != nil || is.Size != f.Size || counts && reads == maxSearchReads {
			return false
		}
		if counts {
			reads++
		}
		is, err = m.digests.of(ctx, file)
		return err == nil && is.SHA256 == hex.EncodeToString(f.SHA256[:])
	}
	was, _ := m.digests.placeOf(f)
	paths := []string{was.path, f.Path, hint}
	if i := slices.IndexFunc(paths, matches); i >= 0 {
		return paths[i], nil
	}
	near := []string{filepath.Dir(f.Path), filepath.Dir(hint), filepath.Dir(filepath.Dir(hint))}
	paths = m.files.search(ctx, nearBudget, near, f)
	if i := slices.IndexFunc(paths, matches); i >= 0 {
		return paths[i], nil
	}
	paths = m.files.search(ctx, 2*m.files.limit, slices.Clone(m.files.rules.Allowed), f) // a mount that hangs uses half
	for _, dir := range m.files.rules.Allowed {
		paths = append(paths, filepath.Join(dir, f.ContentName()))
	}
	if i := slices.IndexFunc(paths, matches); i >= 0 {
		return paths[i], nil
	}
	if ctx.Err() != nil {
		return "", context.Cause(ctx)
	}
	return "", errors.New("this node has found no file with that content; copy it to that path, or into a directory of allowed_paths")
}

// search returns the files below dirs that may be want, first those that are named after its content,
// then those with its name. It goes breadth first, and skips the root directory and directories
// that it cannot list.
func (f *Files) search(ctx context.Context, budget time.Duration, dirs []string, want basefile.File) []string {
	var imported, named, others []string
	seen := map[string]bool{"/": true}
	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()
	for left := maxSearchEntries; len(dirs) > 0 && left > 0; dirs = dirs[1:] {
		dir, limit := filepath.Clean(dirs[0]), min(left, maxSearchEntries/4)
		if seen[dir] || !filepath.IsAbs(dir) {
			continue
		}
		seen[dir] = true
		entries, _ := call(ctx, f, "list", dir, func() ([]os.FileInfo, error) { return f.rules.list(dir, limit) }, nil)
		left -= len(entries)
		for _, e := range entries {
			switch path := filepath.Join(dir, e.Name()); {
			case e.IsDir():
				dirs = append(dirs, path)
			case e.Name() == want.ContentName():
				imported = append(imported, path)
			case e.Name() == filepath.Base(want.Path): // it may be a symbolic link, or a block device
				named = append(named, path)
			case e.Mode().IsRegular() && e.Size() == want.Size:
				others = append(others, path)
			}
		}
	}
	return slices.Concat(imported, named, others)
}

// list returns up to limit entries of an allowed directory. It leaves out mount points, because
// an unrelated file system may hang.
func (r Rules) list(dir string, limit int) ([]os.FileInfo, error) {
	place, err := r.find(dir)
	if err != nil {
		return nil, err
	}
	defer place.Close()
	fd, err := vfs.OpenFD(fmt.Sprintf("/proc/self/fd/%d", place.Fd()), unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	opened := os.NewFile(uintptr(fd), dir)
	defer opened.Close()
	self, err := opened.Stat()
	if err != nil {
		return nil, err
	}
	entries, err := opened.Readdir(limit)
	if errors.Is(err, io.EOF) {
		return nil, nil
	}
	device := func(e os.FileInfo) uint64 { return e.Sys().(*syscall.Stat_t).Dev }
	return slices.DeleteFunc(entries, func(e os.FileInfo) bool { return e.IsDir() && device(e) != device(self) }), err
}

// Shares reports whether this node sees a file that another node has described, judging by path,
// size and time. It reads no content.
func (m *Images) Shares(ctx context.Context, f basefile.File, modifiedNS int64) bool {
	file, err := m.files.open(ctx, f.Path)
	if err != nil {
		return false
	}
	defer m.files.close(file)
	is, err := m.digests.stat(ctx, file)
	return err == nil && is.Size == f.Size && is.ModifiedNS == modifiedNS && modifiedNS != 0 // a block device has no time
}
