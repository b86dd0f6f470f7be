package storage

import (
	"bytes"
	"context"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qcow2"
)

// DiskParts returns the parts of a disk that its object of kind KindDiskData must contain: every
// cluster of which the overlay holds a part. own are the parts that the overlay holds, and size is
// the size of the disk.
func DiskParts(own extent.Set, size int64) extent.Set {
	return own.RoundOut(qcow2.ClusterBytes).Within(extent.Extent{Len: size})
}

// DiskMap returns the content of a disk's object of kind KindDiskMap, which says which clusters the
// overlay holds. The arguments are those of DiskParts.
func DiskMap(own extent.Set, size int64) repository.Source {
	clusters := qcow2.ClustersOf(own, size)
	whole := extent.Extent{Len: int64(len(clusters))}
	return repository.SectionOf(bytes.NewReader(clusters), 0, whole.Len, extent.Of(whole))
}

// DiskClusters returns which clusters of a disk the overlay held in an image, and which clusters have
// data in the image. size is the size of the disk.
func DiskClusters(ctx context.Context, reader *repository.Reader, image *api.GuestImage, disk string, size int64) (held, nonZero qcow2.Clusters, err error) {
	data, bitmap := Find(image, KindDiskData, disk), Find(image, KindDiskMap, disk)
	switch {
	case data == nil || bitmap == nil:
		return nil, nil, fault.New(fault.Corrupt, "the image of guest %s does not contain this disk", image.GetGuest())
	case data.SizeBytes != uint64(size) || data.SizeBytes > uint64(object.MaxImageBytes):
		return nil, nil, fault.New(fault.Corrupt, "the disk has an impossible size of %d bytes", data.SizeBytes)
	case bitmap.SizeBytes != uint64(qcow2.ClustersLen(size)):
		return nil, nil, fault.New(fault.Corrupt, "the map of the disk has %d bytes, want %d", bitmap.SizeBytes, qcow2.ClustersLen(size))
	}
	dataRef, err := RefOf(data)
	if err != nil {
		return nil, nil, err
	}
	bitmapRef, err := RefOf(bitmap)
	if err != nil {
		return nil, nil, err
	}
	if held, err = reader.ReadBytes(ctx, bitmapRef, qcow2.ClustersLen(object.MaxImageBytes)); err != nil {
		return nil, nil, err
	}
	nonZero = make(qcow2.Clusters, len(held))
	return held, nonZero, reader.NonZero(ctx, dataRef, nonZero.Add)
}

// BytesReader reads small objects, as a repository.Reader does.
type BytesReader interface {
	ReadBytes(ctx context.Context, ref repository.Ref, most int64) ([]byte, error)
}

// DiskOwn returns the parts of a disk that its object of kind KindDiskData describes. It is the inverse of DiskMap.
func DiskOwn(ctx context.Context, reader BytesReader, image *api.GuestImage, disk string) (own extent.Set, err error) {
	size := int64(Find(image, KindDiskData, disk).GetSizeBytes())
	bitmap := Find(image, KindDiskMap, disk)
	if bitmap == nil {
		return own, fault.New(fault.Corrupt, "the image of guest %s does not contain this disk", image.GetGuest())
	}
	ref, err := RefOf(bitmap)
	if err != nil {
		return own, err
	}
	held, err := reader.ReadBytes(ctx, ref, qcow2.ClustersLen(size))
	return qcow2.Clusters(held).Parts(size), err
}
