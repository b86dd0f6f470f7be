package hostfile

import (
	"context"
	"io"

	"fermata/protocol/fault"
	"fermata/vmm/diskfile"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu"
)

// OpenChain opens the image at path and its chain of backing files. The specification names the
// first image, and each image names the next. Rules must allow each of them, and its format must be
// given: if the format were guessed from the content, whoever wrote the content could choose it.
//
// It returns nil for an empty path: such a disk has no base image on the node.
//
// On error it returns the images that it has opened, and the caller must close them too.
func (f *Files) OpenChain(ctx context.Context, path string, format qemu.DiskFormat) (*qemu.Image, error) {
	return f.openChainAt(ctx, path, format, nil)
}

// openChainAt is OpenChain for images that may have moved. actual replaces their paths, from the top.
func (f *Files) openChainAt(ctx context.Context, path string, format qemu.DiskFormat, actual []string) (*qemu.Image, error) {
	if path == "" {
		return nil, nil
	}
	var top *qemu.Image
	next := &top
	for depth := 0; ; depth++ {
		if depth < len(actual) {
			path = actual[depth]
		}
		if depth > qemu.MaxBacking {
			return top, fault.New(fault.Invalid, "%s: more than %d images in the chain of backing files", path, qemu.MaxBacking)
		}
		file, err := f.open(ctx, path)
		if err != nil {
			return top, err
		}
		image := &qemu.Image{Path: path, Format: format, File: file}
		*next, next = image, &image.Backing
		st, err := f.stat(ctx, file)
		if err != nil {
			return top, err
		}
		image.Device, image.Shared = isDevice(st), stampOf(st)
		if format != qemu.QCOW2 {
			return top, nil
		}
		h, err := call(ctx, f, "read", path, func() (qcow2.Header, error) {
			h, err := diskfile.ReadHeader(image.Path, file)
			if err != nil {
				return h, fault.Wrap(fault.Invalid, err, "")
			}
			return h, fault.Wrap(fault.Invalid, h.Check(), "%s", image.Path)
		}, nil)
		if err != nil {
			return top, err
		}
		image.Header = &h
		if h.Backing == "" {
			return top, nil
		}
		if path, err = h.BackingPath(path); err != nil {
			return top, fault.Wrap(fault.Invalid, err, "")
		}
		format = qemu.DiskFormat(h.BackingFormat)
	}
}

func readHeader(r io.ReaderAt) (qcow2.Header, error) {
	h, err := qcow2.Read(r)
	if err == nil {
		err = h.Check()
	}
	return h, err
}

// imageSize returns the size of the disk that an image contains, in bytes; 0 for nil.
func (f *Files) imageSize(ctx context.Context, base *qemu.Image) (uint64, error) {
	if base == nil {
		return 0, nil
	}
	if base.Format == qemu.QCOW2 {
		return base.Header.Size, nil
	}
	st, err := f.stat(ctx, base.File)
	return uint64(st.Size), err
}

// CloseChain closes the files that OpenChain has opened.
func (f *Files) CloseChain(chain *qemu.Image) {
	for ; chain != nil; chain = chain.Backing {
		f.close(chain.File)
	}
}

// CloseDisks closes the files of disks and their backing files. QEMU has its own descriptors.
func (f *Files) CloseDisks(disks []qemu.Disk) {
	for _, d := range disks {
		if d.File != nil {
			f.close(d.File)
		}
		f.CloseChain(d.Backing)
	}
}
