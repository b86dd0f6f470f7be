package source

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/apptainer/sif/v2/pkg/sif"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/rootfs"
	"fermata/protocol/fault"
)

// Places in the header of a SIF.
const sifMagicAt, sifDescriptorsAt = 32, 88

// maxDescriptors bounds what the library allocates. Apptainer writes 48.
const maxDescriptors = 4096

func isSIF(head []byte) bool { return bytes.HasPrefix(head[sifMagicAt:], []byte("SIF_MAGIC")) }

// sifImage has a file system already. It is copied, because the file may be built again while guests depend on it.
type sifImage struct {
	*os.File
	partition *io.SectionReader
	stamp     string
}

func openSIF(f *os.File, head []byte) (Image, error) {
	stamp, size, err := stampOf(f, head)
	if err != nil {
		return nil, err
	}
	field := func(i int) uint64 { return binary.LittleEndian.Uint64(head[sifDescriptorsAt+8*i:]) }
	if number, offset, length := field(0), field(1), field(2); number > maxDescriptors ||
		offset > uint64(size) || length > uint64(size)-offset {
		return nil, fault.New(fault.Corrupt, "it is truncated, or its header is damaged")
	}
	whole, err := sif.LoadContainer(f)
	if _, unread := errors.AsType[*fs.PathError](err); unread {
		return nil, err
	} else if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	if overlays, _ := whole.GetDescriptors(sif.WithPartitionType(sif.PartOverlay)); len(overlays) > 0 {
		return nil, fault.New(fault.Invalid, "it has an overlay, whose changes would be missing; build a SIF without one")
	}
	d, err := whole.GetDescriptor(sif.WithPartitionType(sif.PartPrimSys))
	if err != nil {
		return nil, fault.New(fault.Invalid, "it has no single partition with a system; build it with apptainer build")
	}
	kind, _, is, err := d.PartitionMetadata()
	switch {
	case err != nil || d.Offset() < 0 || d.Size() <= 0:
		return nil, fault.New(fault.Corrupt, "its header is damaged")
	case kind == sif.FsEncryptedSquashfs || kind == sif.FsGocryptfsSquashfs:
		return nil, errEncrypted
	case kind != sif.FsSquash:
		return nil, fault.New(fault.Invalid, "its file system is %s, and not Squashfs; build it again", kind)
	case d.Size() > rootfs.MaxBytes:
		return nil, rootfs.ErrTooLarge
	case d.Size() > size-d.Offset():
		return nil, fault.New(fault.Corrupt, "it is truncated: it has %d of %d bytes", size, d.Offset()+d.Size())
	}
	image := &sifImage{f, io.NewSectionReader(f, d.Offset(), d.Size()), stamp}
	return image, cmp.Or(wantArchitecture("linux", is), wantSquashfs(image.partition))
}

// wantSquashfs looks at the magic number and at bytes_used (fs/squashfs/squashfs_fs.h in Linux). A SIF has no checksum.
func wantSquashfs(partition *io.SectionReader) error {
	super := make([]byte, 48)
	if _, err := partition.ReadAt(super, 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if !bytes.HasPrefix(super, []byte("hsqs")) || binary.LittleEndian.Uint64(super[40:]) > uint64(partition.Size()) {
		return fault.New(fault.Corrupt, "its file system is damaged")
	}
	return nil
}

// stampOf returns a digest that changes whenever the file does, and is the same on all nodes.
func stampOf(f *os.File, head []byte) (stamp string, size int64, _ error) {
	var st unix.Stat_t
	err := unix.Fstat(int(f.Fd()), &st)
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, head, st.Ino, st.Size, st.Mtim, st.Ctim))), st.Size, err
}

// Identity implements Image. It spares each task of a job from reading the whole file.
func (s *sifImage) Identity() string { return s.stamp }

// StopSignal implements Image.
func (*sifImage) StopSignal(context.Context) (string, error) { return "", nil }

// SIFPath returns the file of an image, if that is a SIF.
func SIFPath(image Image) (path string, is bool) {
	if s, is := image.(*sifImage); is {
		return s.Name(), true
	}
	return "", false
}

// Write implements Image.
func (s *sifImage) Write(ctx context.Context, to rootfs.Target, p Progress) (Root, error) {
	sum, done, total := sha256.New(), int64(0), s.partition.Size()
	from := &watched{ctx: ctx, from: io.NewSectionReader(s.partition, 0, total), tell: func(n int) {
		done += int64(n)
		p("copy", done, total)
	}}
	if _, err := io.CopyBuffer(io.MultiWriter(to.Image, sum), from, make([]byte, 1<<20)); err != nil {
		return Root{}, err
	}
	head := make([]byte, 512)
	_, readErr := s.ReadAt(head, 0)
	stamp, _, err := stampOf(s.File, head)
	if err := errors.Join(readErr, err); err != nil {
		return Root{}, err
	}
	if stamp != s.stamp || done != total {
		return Root{}, fault.New(fault.Busy, "it has changed while it was read")
	}
	const page = 4096 // a disk ends at a whole sector
	root := Root{Digest: fmt.Sprintf("%x", sum.Sum(nil)), FileSystem: "squashfs"}
	return root, to.Image.Truncate((total + page - 1) / page * page)
}
