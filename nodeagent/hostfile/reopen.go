package hostfile

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"fermata/internal/imagelock"
	"fermata/internal/provenance"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

func stampOf(st unix.Stat_t) *qemu.Stamp {
	return &qemu.Stamp{
		Device: st.Dev, Inode: st.Ino, Size: st.Size, ModifiedNS: st.Mtim.Nano(), ChangedNS: st.Ctim.Nano(),
	}
}

// untouched reports whether two stamps prove that a file is the same, and has not changed. A remount gives it another
// device number.
func untouched(was, is qemu.Stamp) bool {
	is.Device = was.Device
	return is == was && is.ChangedNS != 0
}

// Lock keeps QEMU's tools from writing to the images of a chain, as long as some process has these files open. On a
// file system without locks, it does nothing. Only the next checkpoint then notices a change.
func (f *Files) Lock(ctx context.Context, chain *qemu.Image) error {
	for image := chain; image != nil; image = image.Backing {
		_, err := call(ctx, f, "lock", image.Path, func() (any, error) { return nil, imagelock.Read(image.File) }, nil)
		if errors.Is(err, imagelock.ErrWriter) {
			return fault.Wrap(fault.Invalid, err, "base image %s is in use", image.Path)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Use notes which files QEMU has got for the disks. Only these can be identified as the guest's base images.
func (b *Bases) Use(disks []qemu.Disk) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used = map[string]*qemu.Image{}
	for _, d := range disks {
		b.used[d.Name] = d.SharedImages()
	}
}

// sameFiles returns an error if the paths of a chain no longer lead to the files that QEMU has got, if those are known.
func sameFiles(used, chain *qemu.Image) error {
	for ; used != nil && chain != nil; used, chain = used.Backing, chain.Backing {
		was, is := used.Shared, chain.Shared
		if !used.Device && (is.Inode != was.Inode || is.Device != was.Device && is.ModifiedNS != was.ModifiedNS) {
			return replaced(chain.Path)
		}
	}
	return nil
}

func replaced(path string) error {
	return fault.New(fault.Mismatch, "base image %s was replaced or changed before the node had read all of it; "+
		"put that file back", path)
}

// Reopen opens and locks the base images of a guest's disk again, for qemu.Machine.ReplaceImages. It reads a whole
// file unless its metadata proves that it has not changed. The caller passes the result to Close.
//
// On error: the class is mismatch if a file has another content, or may be getting one.
func (m *Images) Reopen(
	ctx context.Context, cluster string, guest *api.GuestSpec, disk string, bases *Bases,
) (chain *qemu.Image, err error) {
	ctx = m.files.For(As(ctx, guest.GetUser()), cluster)
	bases.mu.Lock()
	used, known := bases.used[disk], ofDisk(disk, bases.files)
	bases.mu.Unlock()
	for next := &chain; used != nil && err == nil; used, known = used.Backing, known[min(1, len(known)):] {
		image := &qemu.Image{Path: used.Path, Device: used.Device}
		if image.File, err = m.files.open(ctx, used.Path); err == nil {
			*next, next = image, &image.Backing
			err = judge(m.recognise(ctx, image, *used.Shared, known), used.Shared, image.Shared)
		}
	}
	if err != nil {
		m.Close(chain)
		return nil, provenance.Of(guest).Explain(err, cluster)
	}
	return chain, nil
}

// ErrOtherFile says that the path of an image leads to another file than the one that QEMU has open. That one is
// probably as it was.
var ErrOtherFile = errors.New("the guest has another file open")

// judge adds to an error of recognise what the stamps say about the file that QEMU has open. is may be nil.
func judge(err error, was, is *qemu.Stamp) error {
	switch {
	case err == nil || is == nil:
		return err
	case is.Inode != was.Inode && is.Device == was.Device:
		return fmt.Errorf("%w (%w)", err, ErrOtherFile)
	case is.Inode == was.Inode && (is.Size != was.Size || is.ModifiedNS != was.ModifiedNS):
		return fault.Wrap(fault.Mismatch, err, "")
	}
	return err
}

// recognise locks an image, and returns an error unless it has the content that it had with the stamp was. That is
// the first of known, unless the image has never been identified.
func (m *Images) recognise(ctx context.Context, image *qemu.Image, was qemu.Stamp, known []*api.BaseFile) error {
	if err := m.files.Lock(ctx, image); errors.Is(err, imagelock.ErrWriter) {
		return fault.New(fault.Mismatch, "%v", err)
	} else if err != nil {
		return err
	}
	st, err := m.files.stat(ctx, image.File)
	if err != nil {
		return err
	}
	switch image.Shared = stampOf(st); {
	case untouched(was, *image.Shared):
		return nil
	case len(known) == 0:
		return replaced(image.Path)
	case image.Device:
		m.ForgetDevices()
	}
	if err := m.sameSizes(ctx, known[:1], image, creation); err != nil {
		return err
	}
	now, err := m.identifyChain(ctx, known[0].GetDisk(), image, nil)
	if fault.ClassOf(err) == fault.Busy {
		return fault.New(fault.Mismatch, "%v", err)
	}
	if err != nil {
		return err
	}
	return sameBases(known[:1], now, creation)
}

// Close closes the files that Reopen has opened.
func (m *Images) Close(chain *qemu.Image) { m.files.CloseChain(chain) }
