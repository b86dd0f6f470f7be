package bound

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const (
	// fixedTime is that of all but regular files. A directory's own changes with each temporary file of an editor.
	fixedTime = 1700000000
	// contentMode is that of Compose's configs and secrets.
	contentMode = 0o444
	// step is how much is read between two looks at the context.
	step = 16 << 20
)

// archive lists the entries of a layer.
type archive struct {
	entries []entry
	bytes   int64
	seen    map[inode]string  // the first names of the present bind's files
	shared  map[string]string // the names of the paths that further binds may lead to
}

type entry struct {
	tar.Header
	path, content string // a regular file has one of them
}

type inode struct{ device, number uint64 }

// list makes a bind that is part of another one a symbolic link to there, so that each sees the other's changes.
func (a *archive) list(ctx context.Context, binds []spec.Mount) error {
	a.seen, a.shared = map[inode]string{}, map[string]string{}
	var order, lengths []int
	for n, m := range binds {
		top, _ := filepath.EvalSymlinks(m.Source) // addBind reports it
		order, lengths = append(order, n), append(lengths, len(top))
	}
	slices.SortStableFunc(order, func(n, m int) int { return lengths[n] - lengths[m] })
	for _, n := range order {
		if err := a.addBind(ctx, Name(n), binds[n]); err != nil {
			return err
		}
	}
	return nil
}

func (a *archive) addBind(ctx context.Context, name string, m spec.Mount) error {
	if m.Source == "" {
		a.add(entry{content: m.Content, Header: tar.Header{
			Typeflag: tar.TypeReg, Name: name, Mode: contentMode, Size: int64(len(m.Content)),
			ModTime: time.Unix(fixedTime, 0),
		}})
		return nil
	}
	clear(a.seen)
	top, err := filepath.EvalSymlinks(m.Source)
	shares := m.Mode == nil && m.UID == nil && m.GID == nil
	if other := a.shared[top]; shares && other != "" {
		a.add(entry{Header: tar.Header{
			Typeflag: tar.TypeSymlink, Name: name, Linkname: other, Mode: 0o777, ModTime: time.Unix(fixedTime, 0),
		}})
	} else if err == nil {
		err = filepath.Walk(top, func(at string, info fs.FileInfo, err error) error {
			switch {
			case err != nil || ctx.Err() != nil:
				return cmp.Or(err, ctx.Err())
			case at == top && !info.IsDir() && !info.Mode().IsRegular():
				return fault.New(fault.Invalid, "a guest gets a copy, so it must be a file or a directory")
			case len(a.entries) > rootfs.MaxEntries || a.bytes+info.Size() > rootfs.MaxBytes:
				return fault.New(fault.Invalid, "it is larger than an image may be")
			}
			name := path.Join(name, strings.TrimPrefix(at, top))
			if shares && (info.IsDir() || info.Mode().IsRegular()) {
				a.shared[at] = name
			}
			return a.addFile(name, at, info)
		})
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fault.Wrap(fault.NotFound, err, "bind %s", text.Shown(m.Source))
	case err != nil:
		return fmt.Errorf("bind %s: %w", text.Shown(m.Source), err)
	}
	return nil
}

func (a *archive) add(e entry) { a.entries, a.bytes = append(a.entries, e), a.bytes+e.Size }

// addFile leaves out sockets and devices, whose copies would lead nowhere.
func (a *archive) addFile(name, at string, info fs.FileInfo) (err error) {
	st := info.Sys().(*syscall.Stat_t)
	e := entry{Header: tar.Header{
		Name: name, Mode: int64(st.Mode & 0o7777), Uid: int(st.Uid), Gid: int(st.Gid), ModTime: time.Unix(fixedTime, 0),
	}}
	switch id := (inode{st.Dev, st.Ino}); {
	case strings.HasPrefix(path.Base(name), ".wh."):
		return fault.New(fault.Invalid, "%s has the name of a whiteout, which no image can hold", text.Shown(at))
	case info.IsDir():
		e.Typeflag = tar.TypeDir
	case info.Mode()&fs.ModeSymlink != 0:
		e.Typeflag = tar.TypeSymlink
		e.Linkname, err = os.Readlink(at)
	case info.Mode()&fs.ModeNamedPipe != 0:
		e.Typeflag = tar.TypeFifo
	case !info.Mode().IsRegular():
		return nil
	case st.Nlink > 1 && a.seen[id] != "":
		e.Typeflag, e.Linkname = tar.TypeLink, a.seen[id]
	default:
		e.Typeflag, e.Size, e.ModTime, e.path = tar.TypeReg, st.Size, time.Unix(st.Mtim.Sec, 0), at
		a.seen[id] = name
	}
	a.add(e)
	return err
}

// write writes the layer. Of a file that has grown since it was listed, as a log does, it takes the beginning.
func (a *archive) write(ctx context.Context, to io.Writer, p source.Progress) error {
	w, done := tar.NewWriter(to), int64(0)
	for _, e := range a.entries {
		if err := w.WriteHeader(&e.Header); err != nil {
			return err
		}
		if err := e.copy(ctx, w); err != nil {
			return err
		}
		done += e.Size
		p("copy", done, a.bytes)
	}
	return w.Close()
}

func (e entry) copy(ctx context.Context, to io.Writer) error {
	if e.Size == 0 {
		return nil
	}
	if e.path == "" {
		_, err := io.WriteString(to, e.content)
		return err
	}
	f, err := os.Open(e.path)
	if err != nil {
		return fmt.Errorf("bind: %w", err)
	}
	defer func() { _ = f.Close() }() // only read
	for left := e.Size; left > 0 && err == nil; left -= step {
		if _, err = io.CopyN(to, f, min(left, step)); errors.Is(err, io.EOF) {
			return fmt.Errorf("%s: %w", text.Shown(e.path), errChanged)
		}
		err = cmp.Or(err, ctx.Err())
	}
	return err
}
