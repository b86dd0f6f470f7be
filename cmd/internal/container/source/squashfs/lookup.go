package squashfs

import (
	"errors"
	"io/fs"
	"strings"
)

var errEnough = errors.New("no more is needed")

// Has reports whether a path leads to a file of any type.
func (f *FS) Has(path string) (bool, error) {
	_, err := f.resolve(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// Head returns the first bytes of a file. The error is fs.ErrNotExist if the path leads to no regular one.
func (f *FS) Head(path string, most int) (string, error) {
	file, err := f.resolve(path)
	if err != nil {
		return "", err
	} else if file.kind != regular {
		return "", fs.ErrNotExist
	}
	h := head{most: most}
	if err := f.copyTo(&h, file); err != nil && !errors.Is(err, errEnough) {
		return "", err
	}
	return string(h.content), nil
}

type head struct {
	content []byte
	most    int
}

// Write implements io.Writer.
func (h *head) Write(p []byte) (int, error) {
	n := min(len(p), h.most-len(h.content))
	if h.content = append(h.content, p[:n]...); len(h.content) == h.most {
		return n, errEnough
	}
	return n, nil
}

// resolve follows symbolic links, as if the image were the root.
func (f *FS) resolve(path string) (inode, error) {
	const maxLinks = 40
	root, err := f.inode(f.super.Root)
	if err != nil {
		return inode{}, err
	}
	way, links := []inode{root}, 0
	for rest := strings.Split(path, "/"); len(rest) > 0; {
		name, here := rest[0], way[len(way)-1]
		if rest = rest[1:]; name == ".." {
			way = way[:max(len(way)-1, 1)]
		}
		if name == "" || name == "." || name == ".." {
			continue
		}
		next, err := f.child(here, name)
		switch {
		case err != nil:
			return inode{}, err
		case next.kind != symbolic:
			way = append(way, next)
			continue
		case links == maxLinks:
			return inode{}, fs.ErrNotExist
		case strings.HasPrefix(next.target, "/"):
			way = way[:1]
		}
		rest, links = append(strings.Split(next.target, "/"), rest...), links+1
	}
	return way[len(way)-1], nil
}

func (f *FS) child(dir inode, wanted string) (inode, error) {
	if dir.kind != directory {
		return inode{}, fs.ErrNotExist
	}
	var found uint64
	switch err := f.list(dir, func(name string, reference uint64) error {
		if found = reference; name == wanted {
			return errEnough
		}
		return nil
	}); {
	case errors.Is(err, errEnough):
		return f.inode(found)
	case err != nil:
		return inode{}, err
	}
	return inode{}, fs.ErrNotExist
}
