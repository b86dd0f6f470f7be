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

	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source/squashfs"
	"fermata/protocol/fault"
)

// Places in the header of a SIF.
const sifMagicAt, sifDescriptorsAt = 32, 88

// maxDescriptors bounds what the library allocates. Apptainer writes 48.
const maxDescriptors = 4096

func isSIF(head []byte) bool { return bytes.HasPrefix(head[sifMagicAt:], []byte("SIF_MAGIC")) }

// sifImage has a file system already. It is copied, because the file may be built again while guests depend on it.
type sifImage struct {
	stamped
	partition *io.SectionReader
}

// openSIF needs tag only for an OCI-SIF.
func openSIF(f *os.File, head []byte, tag string) (Image, error) {
	file, size, err := stamp(f, head)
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
	if indexes, _ := whole.GetDescriptors(sif.WithDataType(sif.DataOCIRootIndex)); err != nil && len(indexes) > 0 {
		return openOCISIF(f, size, whole, tag)
	} else if err != nil {
		return nil, fault.WithHint(
			fault.New(fault.Invalid, "it has no single partition with a system, and is no OCI-SIF either"),
			"build it with apptainer build")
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
	image := &sifImage{file, io.NewSectionReader(f, d.Offset(), d.Size())}
	return image, cmp.Or(wantArchitecture("linux", is), wantSquashfs(image.partition))
}

// openOCISIF reads the OCI layout that SingularityCE keeps in the objects of a SIF.
func openOCISIF(f *os.File, size int64, whole *sif.FileImage, tag string) (Image, error) {
	objects, err := whole.GetDescriptors()
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	a := archive{f, map[string]member{}}
	for _, d := range objects {
		name := "/" + indexFile
		if digest, err := d.OCIBlobDigest(); err == nil && d.DataType() == sif.DataOCIBlob {
			name = blobName(digest)
		} else if d.DataType() != sif.DataOCIRootIndex {
			continue
		}
		if d.Offset() < 0 || d.Size() < 0 || d.Size() > size-d.Offset() {
			return nil, fault.New(fault.Corrupt, "it is truncated, or its header is damaged")
		}
		a.members[name] = member{offset: d.Offset(), size: d.Size()}
	}
	return openLocal(a, tag)
}

// wantSquashfs looks at the magic number and at bytes_used (fs/squashfs/squashfs_fs.h in Linux). A SIF has no checksum.
func wantSquashfs(partition *io.SectionReader) error {
	super := make([]byte, 48)
	if _, err := partition.ReadAt(super, 0); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	used := binary.LittleEndian.Uint64(super[40:])
	if !bytes.HasPrefix(super, []byte(squashfs.Magic)) || used > uint64(partition.Size()) {
		return fault.New(fault.Corrupt, "its file system is damaged")
	}
	return nil
}

// Write implements Image.
func (s *sifImage) Write(ctx context.Context, to rootfs.Target, p Progress) (Root, error) {
	sum, total := sha256.New(), s.partition.Size()
	from := counted(ctx, io.NewSectionReader(s.partition, 0, total), "copy", total, p)
	done, err := io.CopyBuffer(io.MultiWriter(to.Image, sum), from, make([]byte, 1<<20))
	if err == nil {
		err = s.unchanged()
	}
	if err != nil || done != total {
		return Root{}, cmp.Or(err, errChanged)
	}
	const page = 4096 // a disk ends at a whole sector
	root := Root{Digest: fmt.Sprintf("%x", sum.Sum(nil)), FileSystem: "squashfs"}
	return root, to.Image.Truncate((total + page - 1) / page * page)
}
