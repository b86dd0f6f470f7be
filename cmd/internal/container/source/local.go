package source

import (
	"archive/tar"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// files are those of a directory or an archive. A missing one is fs.ErrNotExist.
type files interface {
	find(name string) (blob, error)
	io.Closer
}

// openLocal prefers the list of "docker save", which has the tags, to the index that newer versions add.
func openLocal(f files, tag string) (Image, error) {
	for _, kind := range []struct {
		list string
		open func(files, []byte, string) (Image, error)
	}{{"manifest.json", openSaved}, {"index.json", openLayout}} {
		list, err := f.find(kind.list)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		var data []byte
		if err == nil {
			data, err = list.read()
		}
		if err != nil {
			return nil, err
		}
		return kind.open(f, data, tag)
	}
	return nil, errNoImage
}

// need is find for a file that the image names.
func need(f files, name string) (blob, error) {
	b, err := f.find(name)
	if errors.Is(err, fs.ErrNotExist) {
		err = fault.New(fault.Corrupt, "it is incomplete: %s is missing", text.Shown(text.Clip(name, 200)))
	}
	return b, err
}

// choose returns the images that have a tag. Without one, all must have the same.
func choose[T any](all []T, tag string, tagsOf func(T) []string) ([]T, error) {
	var known []string
	for _, image := range all {
		known = append(known, strings.Join(tagsOf(image), " or "))
	}
	known = slices.Compact(slices.Sorted(slices.Values(known)))
	hint := "add one of these after a colon, as in oci:PATH:TAG or docker-archive:PATH:TAG: " +
		text.Shown(text.Clip(strings.Join(known, ", "), 400))
	matches := func(has string) bool {
		return strings.HasSuffix("/"+has, "/"+tag) || strings.HasSuffix("/"+has, "/"+tag+":latest")
	}
	all = slices.DeleteFunc(all, func(image T) bool { return tag != "" && !slices.ContainsFunc(tagsOf(image), matches) })
	switch {
	case len(known) == 0:
		return nil, fault.New(fault.NotFound, "it has no image")
	case len(all) == 0:
		return nil, fault.WithHint(fault.New(fault.NotFound, "it has no image %s", text.Shown(tag)), hint)
	case slices.ContainsFunc(all, func(image T) bool { return !slices.Equal(tagsOf(image), tagsOf(all[0])) }):
		return nil, fault.WithHint(fault.New(fault.Invalid, "it has several images"), hint)
	}
	return all, nil
}

// saved is an image in the output of "docker save".
type saved struct {
	Config           string
	RepoTags, Layers []string
}

func openSaved(f files, list []byte, tag string) (Image, error) {
	all, err := decode[[]saved](list)
	if err != nil {
		return nil, errNoImage
	}
	if all, err = choose(all, tag, func(s saved) []string { return s.RepoTags }); err != nil {
		return nil, err
	}
	if len(all) > 1 {
		return nil, fault.New(fault.Invalid, "it has several images without tags; save only one")
	}
	var parts []blob
	for _, name := range append(all[0].Layers, all[0].Config) {
		part, err := need(f, name)
		if err != nil {
			return nil, err
		}
		parts = append(parts, part)
	}
	config, err := parts[len(parts)-1].read()
	if err != nil {
		return nil, err
	}
	return newLayered(config, parts[:len(parts)-1], f)
}

func openLayout(f files, list []byte, tag string) (Image, error) {
	index, err := decode[manifest](list)
	if err != nil {
		return nil, err
	}
	if index.Manifests, err = choose(index.Manifests, tag, func(d v1.Descriptor) []string {
		return []string{d.Annotations["org.opencontainers.image.ref.name"]}
	}); err != nil {
		return nil, err
	}
	return resolve(layout{f}, index)
}

// layout is the store of an OCI layout.
type layout struct{ files }

func (l layout) manifest(d v1.Descriptor) ([]byte, error) { return verified(l, d) }

func (l layout) blob(d v1.Descriptor) (blob, error) {
	b, err := need(l.files, path.Join("blobs", d.Digest.Algorithm, d.Digest.Hex))
	if err == nil && b.size != d.Size {
		err = fault.New(fault.Corrupt, "it is damaged or truncated: its part %s has %d bytes instead of %d",
			d.Digest, b.size, d.Size)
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
	return blob{info.Size(), func() (io.ReadCloser, error) { return os.Open(name) }}, nil
}

// maxMembers limits the files of an archive, which are layers and their descriptions.
const maxMembers = 100_000

// archive is a tar file. Its members are read where they are.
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
	return blob{m.size, func() (io.ReadCloser, error) {
		return io.NopCloser(io.NewSectionReader(a, m.offset, m.size)), nil
	}}, nil
}
