package source

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// files are those of a directory or an archive. A missing one is fs.ErrNotExist.
type files interface {
	find(name string) (blob, error)
	io.Closer
}

func openLocal(f files, tag string) (Image, error) {
	open := openSaved
	list, err := readList(f, "manifest.json")
	if errors.Is(err, errNoImage) {
		open = openLayout
		list, err = readList(f, indexFile)
	}
	if err != nil {
		return nil, err
	}
	return open(f, list, tag)
}

// readList returns a document that lists images, or errNoImage.
func readList(f files, name string) ([]byte, error) {
	list, err := f.find(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errNoImage
	} else if err != nil {
		return nil, err
	}
	return list.read()
}

var errIncomplete = fault.New(fault.Corrupt, "it is incomplete")

// need is find for a file that the image names.
func need(f files, name string) (blob, error) {
	b, err := f.find(name)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w: %s is missing", errIncomplete, text.Shown(text.Clip(name, 200)))
	}
	return b, err
}

// directory is its path.
type directory string

func (directory) Close() error { return nil }

func (d directory) find(name string) (blob, error) {
	name = filepath.Join(string(d), path.Clean("/"+name))
	info, err := os.Stat(name)
	if err != nil {
		return blob{}, err
	}
	if !info.Mode().IsRegular() {
		return blob{}, fs.ErrNotExist
	}
	return blob{size: info.Size(), open: func() (io.ReadCloser, error) { return os.Open(name) }}, nil
}

// maxMembers limits the files of an archive, which are layers and their descriptions.
const maxMembers = 100_000

// archive is a tar file, or an OCI-SIF. Its members are read where they are.
type archive struct {
	*os.File
	members map[string]member // by their clean, absolute names
}

type member struct {
	offset, size int64
	link         string // the member that has its content; "docker save" stores equal layers once
}

func openArchive(f *os.File) (archive, error) {
	a := archive{f, map[string]member{}}
	for r, n := tar.NewReader(f), 0; n < maxMembers; n++ {
		h, err := r.Next()
		if _, unread := errors.AsType[*fs.PathError](err); unread {
			return a, err
		}
		switch {
		case errors.Is(err, io.EOF):
			return a, nil
		case err != nil && !errors.Is(err, tar.ErrInsecurePath):
			return a, fault.Wrap(fault.Corrupt, err, "it is damaged or truncated")
		}
		name := path.Clean("/" + h.Name)
		switch h.Typeflag {
		case tar.TypeSymlink:
			a.members[name] = member{link: path.Join(path.Dir(name), h.Linkname)}
		case tar.TypeLink:
			a.members[name] = member{link: path.Clean("/" + h.Linkname)}
		case tar.TypeReg:
			offset, err := f.Seek(0, io.SeekCurrent)
			if err != nil {
				return a, err
			}
			a.members[name] = member{offset: offset, size: h.Size}
		}
	}
	return a, errNoImage
}

func (a archive) find(name string) (blob, error) {
	m, found := a.members[path.Clean("/"+name)]
	if m.link != "" {
		m, found = a.members[m.link]
	}
	if !found || m.link != "" {
		return blob{}, fs.ErrNotExist
	}
	return sectionBlob(a, m.offset, m.size), nil
}

func sectionBlob(of io.ReaderAt, offset, size int64) blob {
	return blob{size: size, open: func() (io.ReadCloser, error) {
		return section{io.NewSectionReader(of, offset, size)}, nil
	}}
}

// section is a part of a file that stays open.
type section struct{ *io.SectionReader }

func (section) Close() error { return nil }
