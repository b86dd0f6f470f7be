package hostfile

import (
	"context"
	"os"

	"fermata/protocol/fault"
	"fermata/vmm/diskfile"
	"fermata/vmm/filetype"
	"fermata/vmm/qemu"
)

// CheckContent refuses the base images of a guest that boots afresh, if one of them is not what it is said to
// be. data says that the guest does not boot from the disk.
func (f *Files) CheckContent(ctx context.Context, chain *qemu.Image, data bool) error {
	for image := chain; image != nil; image = image.Backing {
		st, err := f.stat(ctx, image.File)
		if err != nil {
			return err
		}
		err = diskfile.Claimed{
			Name: image.Path, File: bounded{ctx, f, image.File}, Size: st.Size, Format: diskfile.Format(image.Format),
			Backing: image != chain, Data: data,
		}.Check(ctx)
		switch {
		case !diskfile.Unfit(err):
		case image.Format == qemu.QCOW2:
			err = fault.WithHint(fault.Wrap(fault.Invalid, err, ""), "copy the file again, or examine it with qemu-img check")
		default:
			err = fault.WithHint(fault.Wrap(fault.Invalid, err, ""),
				"to use it as a raw disk all the same, store it with fermata image add --format raw --force")
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// CheckBootFiles refuses a kernel or a RAM disk that is something else. Each path may be empty.
func (f *Files) CheckBootFiles(ctx context.Context, kernel, initrd string) error {
	if kernel == "" {
		return nil
	}
	k, err := f.head(ctx, kernel)
	if err != nil {
		return err
	}
	if err := k.CheckKernel(); err != nil || initrd == "" {
		return fault.Wrap(fault.Invalid, err, "kernel")
	}
	i, err := f.head(ctx, initrd)
	if err != nil {
		return err
	}
	return fault.Wrap(fault.Invalid, i.CheckInitrd(k), "initrd")
}

func (f *Files) head(ctx context.Context, path string) (filetype.File, error) {
	file, err := f.openRegular(ctx, path)
	if err != nil {
		return filetype.File{}, err
	}
	defer f.close(file)
	st, err := f.stat(ctx, file)
	if err != nil {
		return filetype.File{}, err
	}
	return filetype.Read(path, bounded{ctx, f, file}, st.Size)
}

// bounded reads a file during one call of Files, and gives up if the file system hangs.
type bounded struct {
	ctx   context.Context
	files *Files
	file  *os.File
}

// ReadAt implements io.ReaderAt.
func (b bounded) ReadAt(p []byte, off int64) (int, error) {
	own := make([]byte, len(p)) // a read that was abandoned may still write to it
	n, err := call(b.ctx, b.files, "read", b.file.Name(), func() (int, error) { return b.file.ReadAt(own, off) }, nil)
	return copy(p, own[:n]), err
}
