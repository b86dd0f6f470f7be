// Package source reads container images: a SIF, a Squashfs, an OCI layout or archive, the output of "docker save", or a
// registry. It writes each as one read-only file system.
package source

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/cmd/internal/container/imagestore"
	"fermata/cmd/internal/container/rootfs"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// architecture is that of guests, as Go and OCI name it.
const architecture = "amd64"

// Process says how the program of an image is started. A SIF has none, because it keeps that in its files.
type Process struct {
	Entrypoint []string `json:"entrypoint,omitempty"`
	Command    []string `json:"command,omitempty"`
	Env        []string `json:"env,omitempty"`
	User       string   `json:"user,omitempty"`
	Dir        string   `json:"dir,omitempty"`
}

// Root describes the file system of an image.
type Root struct {
	Digest     string  `json:"digest"`      // in hexadecimal: the SHA-256 of its configuration, or of its Squashfs
	FileSystem string  `json:"file_system"` // erofs or squashfs
	Process    Process `json:"process"`
	// Corrected says that the edition rootfs.First of the image lacks files. Only Write knows it.
	Corrected bool `json:"-"`
}

// IsApptainer reports whether the image follows Apptainer's conventions, and so has its entry point and environment in
// /.singularity.d. Any other has them in Process, and is converted even if it comes as a Squashfs.
func (r Root) IsApptainer() bool { return r.FileSystem == "squashfs" }

// Progress learns how many bytes of a step are done.
type Progress func(step string, done, total int64)

// Image is an open image. A local one has passed all checks that are quick; one in a registry has them when Write
// begins, so that a cache can answer without them.
type Image interface {
	// Identity is the same for two images only if their Roots are. It is a SHA-256 in hexadecimal.
	Identity() string
	// Write writes the file system.
	Write(ctx context.Context, to rootfs.Target, p Progress) (Root, error)
	// StopSignal returns the signal that ends the program, as the configuration spells it, or nothing. It is no part of
	// Root, on whose JSON the paths in caches depend. Before Write, it may need the registry.
	StopSignal(ctx context.Context) (string, error)
	// Service is like StopSignal, for more of the configuration.
	Service(ctx context.Context) (Service, error)
	io.Closer
}

// Open opens the image that a user has named: by a path, or as skopeo and Apptainer do.
func Open(ctx context.Context, name string, getenv func(string) string) (Image, error) {
	scheme, rest, _ := strings.Cut(name, ":")
	if _, err := os.Stat(name); err == nil || rest == "" {
		return openPath(name, "")
	}
	if store, image, is := imagestore.Parse(name); is {
		return openStored(ctx, store, image)
	}
	rest, isURL := strings.CutPrefix(rest, "//")
	switch {
	case scheme == "docker" && strings.HasPrefix(rest, "/"): // it would be taken for a name in the default registry
		return nil, fault.New(fault.Invalid, "write docker://NAME, with two slashes")
	case scheme == "docker":
		return openRegistry(ctx, rest, getenv)
	case slices.Contains([]string{"oci", "oci-archive", "docker-archive"}, scheme):
		path, tag, _ := strings.Cut(rest, ":")
		return openPath(path, tag)
	case isURL:
		return nil, fault.WithHint(fault.New(fault.Invalid, "images from %s cannot be read", text.Shown(scheme)),
			"save it as a file first, as with apptainer pull or docker save")
	}
	if _, err := os.Stat(scheme); err == nil {
		return nil, fault.WithHint(fault.New(fault.NotFound, "there is no such file"),
			"for a tag in a layout or archive, write oci:PATH:TAG; for a registry, docker://NAME")
	}
	return openPath(name, "")
}

// fileEndings show that a name is meant as a path.
var fileEndings = []string{".sif", ".tar", ".sqsh", ".sqfs", ".squashfs", ".simg", ".img"}

// openPath goes by the content. tag chooses among several images.
func openPath(path, tag string) (image Image, err error) {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist) && slices.Contains(fileEndings, filepath.Ext(path)):
		return nil, fault.Wrap(fault.NotFound, err, "")
	case errors.Is(err, fs.ErrNotExist):
		return nil, fault.WithHint(fault.Wrap(fault.NotFound, err, ""), "for an image in a registry, write docker://NAME")
	case err != nil:
		return nil, err
	case info.IsDir():
		return openLocal(directory(path), tag)
	case !info.Mode().IsRegular():
		return nil, fault.New(fault.Invalid, "it is no regular file; save it as one")
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close())
		}
	}()
	head, err := headOf(f)
	if err != nil {
		return nil, err
	}
	switch {
	case isSIF(head):
		return openSIF(f, head, tag)
	case bytes.HasPrefix(head[257:], []byte("ustar")):
		a, err := openArchive(f)
		if err != nil {
			return nil, err
		}
		return openLocal(a, tag)
	case isSquashfs(head):
		return openSquashfs(f, head)
	case compressionOf(head) != uncompressed:
		return nil, fault.New(fault.Invalid, "it is compressed as a whole; unpack it first, as with gunzip")
	case isExt(f, head):
		return nil, fault.WithHint(fault.New(fault.Invalid, "its file system is ext3 or ext4, and not Squashfs"),
			"apptainer build NEW.sif OLD.img converts it")
	}
	return nil, errNoImage
}

// isExt knows the images of Singularity before 2.4 by s_magic (fs/ext4/ext4.h in Linux).
func isExt(f *os.File, head []byte) bool {
	magic := make([]byte, 2)
	_, err := f.ReadAt(magic, int64(launchLine(head))+1080)
	return err == nil && string(magic) == "\x53\xef"
}

var errNoImage = fault.WithHint(
	fault.New(fault.Invalid, `it is no SIF, no Squashfs, no OCI layout or archive, and no output of "docker save"`),
	"apptainer build makes a SIF of a definition file or a sandbox")

func wantArchitecture(system, is string) error {
	switch {
	case system == "linux" && is == architecture:
		return nil
	case system == "" || is == "":
		return fault.WithHint(fault.New(fault.Mismatch, "it does not say for which system and processor it is"),
			`its configuration needs "os": "linux" and "architecture": "`+architecture+`"`)
	}
	return fault.New(fault.Mismatch, "it is for %s, but guests run linux/%s", text.Shown(text.Clip(system+"/"+is, 200)),
		architecture)
}

var errEncrypted = fault.New(fault.Invalid, "it is encrypted; give an image that is not")

// watched reports how much has been read, and ends with ctx.
type watched struct {
	ctx  context.Context
	from io.Reader
	tell func(bytes int)
	err  error // the last one of ctx or from, apart from the end
}

// Read implements io.Reader.
func (w *watched) Read(p []byte) (n int, err error) {
	if err = w.ctx.Err(); err == nil {
		n, err = w.from.Read(p)
		w.tell(n)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		w.err = err
	}
	return n, err
}
