package saveddisk

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/protocol/fault"
	"fermata/vmm/diskfile"
	"fermata/vmm/qcow2"
)

// base returns the base image of the disk.
func (o *opener) base(ctx context.Context) (Content, error) {
	ref, stored := o.object(manifest.KindDiskBase)
	files := slices.DeleteFunc(slices.Clone(o.guest.Files), func(f manifest.File) bool { return f.Disk != o.Disk })
	switch {
	case stored:
		return o.reader.Open(ctx, ref)
	case o.spec.Image != "":
		return nil, fault.New(fault.Corrupt, "the checkpoint lacks base image %s", o.spec.Image)
	case o.spec.Path == "":
		return nothing{}, nil
	case len(files) > 0:
		return o.identified(ctx, files)
	case len(o.Bases) == 1:
		return o.disk.openChain(o.Bases[0], diskfile.Format(o.spec.Format))
	case len(o.Bases) > 1:
		return o.listed()
	default:
		return nil, fault.WithHint(fault.New(fault.Invalid, "this old checkpoint does not identify its base image %q", o.spec.Path),
			"if you know that the file has not changed, name it with --base")
	}
}

// listed returns the base image that consists of the files in o.Bases, the topmost first. The last one may
// have backing files of its own.
func (o *opener) listed() (_ Content, err error) {
	var base outside
	var layers []diskfile.Layer
	format := diskfile.Format(o.spec.Format)
	for i, path := range o.Bases {
		last, as := i == len(o.Bases)-1, diskfile.Raw // without its backing files
		if last {
			as = format
		}
		found, err := openFiles(path, as)
		if err != nil {
			return nil, fault.Wrap(fault.Invalid, err, "")
		}
		o.disk.files, base.files = append(o.disk.files, found), append(base.files, found)
		layers = append(append(layers, diskfile.Layer{File: found.Layers[0].File, Format: format}), found.Layers[1:]...)
		if last {
			break
		}
		var h qcow2.Header
		if format == diskfile.QCOW2 {
			h, err = diskfile.ReadHeader(path, found.Layers[0].File)
		}
		if err == nil && h.Backing == "" {
			err = fmt.Errorf("%s has no backing file", path)
		}
		if err != nil {
			return nil, fault.WithHint(fault.Wrap(fault.Invalid, err, ""),
				"for this old checkpoint, give --base only for the images of this disk, the topmost first")
		}
		format = diskfile.Format(h.BackingFormat)
	}
	base.Disk, err = diskfile.Of(layers)
	return base, fault.Wrap(fault.Invalid, err, "")
}

// identified returns the base image that consists of these files.
func (o *opener) identified(ctx context.Context, files []manifest.File) (_ Content, err error) {
	var base outside
	var layers []diskfile.Layer
	format := diskfile.Format(o.spec.Format)
	for _, want := range files {
		found, err := o.search(ctx, want)
		if err != nil {
			return nil, err
		}
		file := found.Layers[0].File
		base.files, layers = append(base.files, found), append(layers, diskfile.Layer{File: file, Format: format})
		if format == diskfile.QCOW2 {
			h, err := qcow2.Read(file)
			if err != nil {
				return nil, fault.Wrap(fault.Invalid, err, "%s", file.Name())
			}
			format = diskfile.Format(h.BackingFormat)
		}
	}
	base.Disk, err = diskfile.Of(layers)
	return base, fault.Wrap(fault.Invalid, err, "")
}

// search opens the file with the wanted content, without its backing files.
func (o *opener) search(ctx context.Context, want manifest.File) (*diskfile.Chain, error) {
	var reasons []error
	for _, path := range append(slices.Clone(o.Bases), want.Path) {
		found, err := openFiles(path, diskfile.Raw)
		if err == nil {
			if err = o.identify(ctx, found.Layers[0].File, want); err == nil {
				o.disk.files = append(o.disk.files, found)
				return found, nil
			}
			err = errors.Join(err, found.Close())
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		reasons = append(reasons, err)
	}
	return nil, fault.WithHint(fault.Wrap(fault.Mismatch, errors.Join(reasons...), "the disk needs base image %s (%d bytes, SHA-256 %s)", want.Path, want.SizeBytes, want.SHA256),
		"name a copy of it with --base")
}

func (o *opener) identify(ctx context.Context, f *os.File, want manifest.File) error {
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if uint64(size) != want.SizeBytes {
		return fmt.Errorf("%s has %d bytes", f.Name(), size)
	}
	sum, piece := sha256.New(), make([]byte, pieceBytes)
	for off := int64(0); off < size && ctx.Err() == nil; off += pieceBytes {
		n, err := io.CopyBuffer(sum, io.NewSectionReader(f, off, pieceBytes), piece)
		if err != nil {
			return err
		}
		o.Progress(off+n, size)
	}
	if hex.EncodeToString(sum.Sum(nil)) != want.SHA256 {
		return fmt.Errorf("%s has other content", f.Name())
	}
	return nil
}

// openFiles is diskfile.Open for a path that a manifest may have named. Merely opening a character device
// can have an effect.
func openFiles(path string, format diskfile.Format) (*diskfile.Chain, error) {
	if info, err := os.Stat(path); err == nil && info.Mode()&fs.ModeCharDevice != 0 {
		return nil, fmt.Errorf("%s is a character device", path)
	}
	return diskfile.Open(path, format)
}

// openChain opens an image with its backing files, whatever their content is.
func (d *Disk) openChain(path string, format diskfile.Format) (Content, error) {
	chain, err := openFiles(path, format)
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	d.files = append(d.files, chain)
	return outside{chain.Disk, []*diskfile.Chain{chain}}, nil
}

// Needs reports whether the disk, or an Export of it, depends on a file.
func (d *Disk) Needs(file fs.FileInfo) bool {
	for _, chain := range d.files {
		for _, l := range chain.Layers {
			if info, err := l.File.Stat(); err == nil && os.SameFile(info, file) {
				return true
			}
		}
	}
	return false
}

// outside is an image outside the repository. Reads fail once one of its files has been modified.
type outside struct {
	*diskfile.Disk
	files []*diskfile.Chain
}

func (b outside) ReadAt(_ context.Context, p []byte, off int64) (int, error) {
	n, err := b.Disk.ReadAt(p, off)
	for _, f := range b.files {
		if err := f.Unchanged(); err != nil {
			return 0, fault.Wrap(fault.Mismatch, err, "")
		}
	}
	return n, err
}

// nothing is the base image of a disk that has none.
type nothing struct{}

func (nothing) Size() int64                                        { return 0 }
func (nothing) ReadAt(context.Context, []byte, int64) (int, error) { return 0, io.EOF }
func (nothing) Data(context.Context) (extent.Set, error)           { return extent.Set{}, nil }
