package hostfile

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/imageio/basefile"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

// Images recognises base images by their content. These are the image that a disk's specification
// names and its backing files.
//
// Concurrency: safe for use by several goroutines.
type Images struct {
	files   *Files
	journal *journal.Journal
	digests *digests
	// scanning has the turns of scan. Restarts do not wait for them.
	scanning *turns
}

// NewImages returns an Images. pace runs the hashing of a piece of a file when processors are free.
func NewImages(files *Files, j *journal.Journal, pace func(work func() error) error) *Images {
	return &Images{files: files, journal: j, digests: newDigests(files, j, pace), scanning: new(turns)}
}

// Bases describes the base images of a guest's disks as they were when the guest was created.
//
// Concurrency: safe for use by several goroutines.
type Bases struct {
	mu    sync.Mutex
	files []*api.BaseFile // nil until the images have been identified; guarded by mu

	used map[string]*qemu.Image // by disk; see Use; guarded by mu, and never changed in place
}

// Load sets the base images from the guest's journal record.
func (b *Bases) Load(bases []journal.Base) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.files = decodeBases(bases)
}

// Known reports whether the base images have been identified.
func (b *Bases) Known() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.files != nil
}

// Record returns the base images for the guest's journal record.
func (b *Bases) Record() []journal.Base {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.files == nil {
		return nil
	}
	return encodeBases(b.files)
}

// Files returns the base images, or nil if they have not been identified.
func (b *Bases) Files() (files []basefile.File) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, f := range b.files {
		files = append(files, fileOf(f))
	}
	return files
}

// add adds the base images of a restored disk, with the paths that they have in chain.
func (b *Bases) add(files []*api.BaseFile, chain *qemu.Image) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, f := range files {
		b.files = append(b.files, &api.BaseFile{Disk: f.Disk, Path: chain.Path, SizeBytes: f.SizeBytes, ModifiedUnixNs: f.ModifiedUnixNs, Sha256: f.Sha256})
		chain = chain.Backing
	}
}

// Learn identifies the base images of a guest and makes their tables, unless that has been done.
func (m *Images) Learn(ctx context.Context, cluster string, guest *api.GuestSpec, bases *Bases) error {
	ctx = m.files.For(As(ctx, guest.GetUser()), cluster)
	if !bases.Known() {
		if _, err := m.Below(ctx, cluster, guest.Name, guest.Disks, bases); err != nil {
			return err
		}
	}
	return m.scanAll(ctx, bases)
}

// identify returns the base images of disks with their digests, each disk's top image first. It
// reads images whose digest is not stored. If then is not nil, it returns an error instead if a size
// differs from then. Otherwise it returns one unless the files are those in used.
func (m *Images) identify(ctx context.Context, disks []*api.DiskSpec, then []*api.BaseFile, used map[string]*qemu.Image) ([]*api.BaseFile, error) {
	var files []*api.BaseFile
	for _, d := range disks {
		var paths []string // of the files that QEMU uses; a copy elsewhere says nothing about them
		for _, f := range ofDisk(d.Name, then) {
			paths = append(paths, f.GetPath())
		}
		chain, err := m.files.openChainAt(ctx, d.Path, qemu.DiskFormat(d.Format), paths)
		if err == nil && then != nil {
			err = m.sameSizes(ctx, ofDisk(d.Name, then), chain, creation)
		} else if err == nil {
			err = sameFiles(used[d.Name], chain)
		}
		if err == nil {
			var of []*api.BaseFile
			of, err = m.identifyChain(ctx, d.Name, chain, ofDisk(d.Name, then))
			files = append(files, of...)
		}
		m.files.CloseChain(chain)
		if err != nil {
			return nil, fmt.Errorf("disk %s: %w", d.Name, err)
		}
	}
	return files, nil
}

// identifyChain identifies the base images of one disk. known are those of a running guest, or nil.
// It takes block devices from known, because it would otherwise read them whole for each checkpoint.
// If one has changed, the restart notices it.
func (m *Images) identifyChain(ctx context.Context, disk string, chain *qemu.Image, known []*api.BaseFile) ([]*api.BaseFile, error) {
	var files []*api.BaseFile
	for b := chain; b != nil; b = b.Backing {
		if b.Device && len(files) < len(known) {
			files = append(files, known[len(files)])
			continue
		}
		d, err := m.digests.of(ctx, b.File)
		if err != nil {
			return nil, fmt.Errorf("identify base image: %w", err)
		}
		sum, err := hex.DecodeString(d.SHA256)
		if err != nil {
			return nil, fmt.Errorf("identify %s: %w", b.Path, err)
		}
		files = append(files, &api.BaseFile{Disk: disk, Path: b.Path, SizeBytes: uint64(d.Size), ModifiedUnixNs: d.ModifiedNS, Sha256: sum})
	}
	return files, nil
}

// Below returns the base images of a guest's disks. It returns an error if their content has
// changed since the guest was created, because the overlays are only valid on the old content. If
// the images had not been identified before, Below records them in then and in the journal.
func (m *Images) Below(ctx context.Context, cluster, guest string, disks []*api.DiskSpec, then *Bases) ([]*api.BaseFile, error) {
	if !slices.ContainsFunc(disks, func(d *api.DiskSpec) bool { return d.Path != "" }) {
		return nil, nil
	}
	then.mu.Lock()
	known, used := then.files, then.used
	then.mu.Unlock()
	now, err := m.identify(m.files.For(ctx, cluster), disks, known, used)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fault.WithHint(err, "the guest's base image is missing; put that file back, or mount its file system")
	}
	if err != nil {
		return nil, err
	}
	if err := m.record(cluster, guest, then, now); err != nil {
		return nil, err
	}
	return now, nil
}

// record keeps the first identification of a guest's base images, and compares later ones with it.
func (m *Images) record(cluster, guest string, then *Bases, now []*api.BaseFile) error {
	then.mu.Lock()
	defer then.mu.Unlock()
	if then.files != nil {
		return sameBases(then.files, now, creation)
	}
	err := m.journal.UpdateGuest(cluster, guest, func(rec *journal.Guest) { rec.Bases = encodeBases(now) })
	if err == nil {
		then.files = now
	}
	return err
}

// Check refuses base images of a disk that differ from those of the checkpoint. It accepts any if
// the checkpoint does not list base images, because earlier versions did not record them.
func (m *Images) Check(ctx context.Context, image *api.GuestImage, disk string, chain *qemu.Image) error {
	then := ofDisk(disk, image.GetFiles())
	if len(then) == 0 {
		return nil
	}
	if err := m.sameSizes(ctx, then, chain, checkpoint); err != nil {
		return err
	}
	now, err := m.identifyChain(ctx, disk, chain, nil)
	if err != nil {
		return err
	}
	return sameBases(then, now, checkpoint)
}

// ofDisk returns the base images of one disk.
func ofDisk(disk string, files []*api.BaseFile) (of []*api.BaseFile) {
	for _, f := range files {
		if f.GetDisk() == disk {
			of = append(of, f)
		}
	}
	return of
}

// Events since which base images must not have changed, for errors.
const (
	creation   = "the guest was created"
	checkpoint = "the checkpoint was taken"
)

// sameSizes returns an error if the sizes of a disk's base images have changed since an event. This
// needs no reading, which may take long.
func (m *Images) sameSizes(ctx context.Context, then []*api.BaseFile, chain *qemu.Image, since string) error {
	for _, was := range then {
		if chain == nil {
			return fault.New(fault.Mismatch, "base image %s is missing, which the disk had when %s", was.GetPath(), since)
		}
		st, err := m.files.stat(ctx, chain.File)
		if err != nil {
			return err
		}
		if uint64(st.Size) != was.GetSizeBytes() {
			return fault.New(fault.Mismatch, "base image %s has %d bytes, but had %d when %s (%s); put that file back",
				chain.Path, st.Size, was.GetSizeBytes(), since, baseText(was))
		}
		chain = chain.Backing
	}
	if chain != nil {
		return fault.New(fault.Mismatch, "the disk did not have base image %s when %s", chain.Path, since)
	}
	return nil
}

// sameBases returns an error if the content of base images has changed since an event. Paths and
// times may differ.
func sameBases(then, now []*api.BaseFile, since string) error {
	if len(then) != len(now) {
		return fault.New(fault.Mismatch, "the disks have %d base images, but had %d when %s", len(now), len(then), since)
	}
	// Disks may have been opened in any order.
	byDisk := func(a, b *api.BaseFile) int { return strings.Compare(a.GetDisk(), b.GetDisk()) }
	then, now = slices.SortedStableFunc(slices.Values(then), byDisk), slices.SortedStableFunc(slices.Values(now), byDisk)
	for i, is := range now {
		was := then[i]
		if is.GetSizeBytes() != was.GetSizeBytes() || string(is.GetSha256()) != string(was.GetSha256()) {
			return fault.New(fault.Mismatch, "base image %s of disk %s has changed since %s (now %s; then %s); put that file back",
				is.GetPath(), is.GetDisk(), since, baseText(is), baseText(was))
		}
	}
	return nil
}

// baseText describes a base image for an error.
func baseText(f *api.BaseFile) string {
	text := fmt.Sprintf("%d bytes, SHA-256 %x", f.GetSizeBytes(), f.GetSha256())
	if f.GetModifiedUnixNs() == 0 { // a block device
		return text
	}
	return text + ", modified " + time.Unix(0, f.GetModifiedUnixNs()).UTC().Format(time.RFC3339)
}

func encodeBases(files []*api.BaseFile) []journal.Base {
	out := make([]journal.Base, 0, len(files))
	for _, f := range files {
		out = append(out, journal.Base{Disk: f.Disk, Path: f.Path, Size: f.SizeBytes, ModifiedNS: f.ModifiedUnixNs, SHA256: f.Sha256})
	}
	return out
}

func decodeBases(bases []journal.Base) []*api.BaseFile {
	if bases == nil {
		return nil
	}
	out := make([]*api.BaseFile, 0, len(bases))
	for _, b := range bases {
		out = append(out, &api.BaseFile{Disk: b.Disk, Path: b.Path, SizeBytes: b.Size, ModifiedUnixNs: b.ModifiedNS, Sha256: b.SHA256})
	}
	return out
}
