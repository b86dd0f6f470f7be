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

// CheckBootFiles refuses a kernel or a RAM disk that is something else, or truncated. Each path may be empty.
func (f *Files) CheckBootFiles(ctx context.Context, kernel, initrd string) error {
	if kernel == "" {
		return nil
	}
	return f.examine(ctx, kernel, func(k filetype.File) error {
		if err := k.CheckKernel(); err != nil || initrd == "" {
			return unfit("kernel", err)
		}
		return f.examine(ctx, initrd, func(i filetype.File) error { return unfit("initrd", i.CheckInitrd(ctx, k)) })
	})
}

// unfit gives a class to the refusal of a file's content. An error in reading the file has its own.
func unfit(what string, err error) error {
	if diskfile.Unfit(err) {
		return fault.Wrap(fault.Invalid, err, "%s", what)
	}
	return err
}

// examine calls check while the file at path is open.
func (f *Files) examine(ctx context.Context, path string, check func(filetype.File) error) error {
	file, err := f.openRegular(ctx, path)
	if err != nil {
		return err
	}
	defer f.close(file)
	st, err := f.stat(ctx, file)
	if err != nil {
		return err
	}
	content, err := filetype.Read(path, bounded{ctx, f, file}, st.Size)
	if err != nil {
		return err
	}
	return check(content)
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
