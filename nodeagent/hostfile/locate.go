package hostfile

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"fermata/imageio/vfs"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qemu"
)

// Holder is a guest whose base images are wanted for a checkpoint.
type Holder struct {
	Cluster string
	Spec    *api.GuestSpec
	Bases   *Bases
	PID     int           // of its QEMU, which has them open; 0: it has powered off
	Search  time.Duration // bounds the search for each file that has moved; 0: as at a restart
}

// Located is the result of Locate.
type Located struct {
	Files []*api.BaseFile // with the paths at which they are now, or else were

	// Lack says why a restart would not find some of the files, and Needs names those. Lack is nil if it would.
	Lack  error
	Needs []string
}

// Locate is Below for files that may have been moved, replaced, deleted or made unreadable. None of that harms a
// guest, which has them open. Locate returns an error if the content of those open files has changed or is unknown.
func (m *Images) Locate(ctx context.Context, h Holder) (Located, error) {
	ctx = As(ctx, h.Spec.GetUser())
	files, failure := m.Below(ctx, h.Cluster, h.Spec.Name, h.Spec.Disks, h.Bases)
	if failure == nil || ctx.Err() != nil {
		return Located{Files: files}, failure
	}
	ctx = m.files.For(ctx, h.Cluster)
	hangs := errors.Is(failure, vfs.ErrNoAnswer) // further calls would only use up the time of a rescue
	if !h.Bases.Known() && (hangs || m.identifyOpen(ctx, h) != nil) {
		return Located{}, failure
	}
	h.Bases.mu.Lock()
	known, used := h.Bases.files, h.Bases.used
	h.Bases.mu.Unlock()
	var l Located
	for _, d := range h.Spec.Disks {
		layer := used[d.Name]
		for _, was := range ofDisk(d.Name, known) {
			var where whereabouts
			var err error
			if !hangs {
				where, err = m.locate(ctx, h, was, layer)
			}
			if !hangs && where.path == "" && m.isAt(ctx, d.Path, was) { // it has come back from where a restart found it
				where.path = d.Path
			}
			if ctx.Err() != nil {
				err = context.Cause(ctx)
			}
			if err != nil {
				return Located{}, fmt.Errorf("disk %s: %w", d.Name, err)
			}
			is := proto.CloneOf(was)
			if l.Files = append(l.Files, is); where.path != "" {
				is.Path = where.path
			} else {
				l.Lack, l.Needs = failure, append(l.Needs, where.need(was))
			}
			if layer != nil {
				layer = layer.Backing
			}
		}
	}
	return l, nil
}

// whereabouts says where the content of a base image is.
type whereabouts struct {
	path string // at which a restart finds it; empty: there is none
	open string // of QEMU's descriptor in /proc; empty: it cannot be read
}

// need describes a file that a restart would not find.
func (w whereabouts) need(f *api.BaseFile) string {
	need := fmt.Sprintf("base image %s (%d bytes, SHA-256 %x)", f.GetPath(), f.GetSizeBytes(), f.GetSha256())
	if w.open != "" {
		need += ", which you can copy from " + w.open + " on its node while the guest exists"
	}
	return need
}

// locate finds one base image. used is the file that QEMU has got for it, or nil.
func (m *Images) locate(ctx context.Context, h Holder, was *api.BaseFile, used *qemu.Image) (whereabouts, error) {
	var w whereabouts
	if file, err := m.files.open(ctx, was.GetPath()); err == nil {
		inode, err := m.compare(ctx, file, was)
		if m.files.close(file); err == nil {
			return whereabouts{path: was.GetPath()}, nil
		}
		if differs(err) && !m.isOther(ctx, h, was.GetPath(), inode, used) {
			return w, err
		}
	}
	hint := was.GetPath()
	if held, err := m.files.openHeld(ctx, h.PID, used); err == nil {
		defer m.files.close(held.File)
		switch _, err := m.compare(ctx, held.File, was); {
		case differs(err):
			return w, err
		case err == nil:
			w.open, hint = held.link, held.target
		}
	}
	if h.Search > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, h.Search)
		defer cancel()
	}
	w.path, _ = m.find(ctx, fileOf(was), hint) // the error of Below says more
	return w, nil
}

// isAt reports whether the file at a path has the content of was.
func (m *Images) isAt(ctx context.Context, path string, was *api.BaseFile) bool {
	file, err := m.files.open(ctx, path)
	if err != nil {
		return false
	}
	defer m.files.close(file)
	_, err = m.compare(ctx, file, was)
	return err == nil
}

// differs reports whether an error of compare is evidence of another content.
func differs(err error) bool {
	return fault.ClassOf(err) == fault.Mismatch || fault.ClassOf(err) == fault.Busy
}

// compare returns the inode of a file, and an error unless the file has the content of was. Like identifyChain, it does
// not read a block device.
func (m *Images) compare(ctx context.Context, file *os.File, was *api.BaseFile) (inode uint64, _ error) {
	st, err := m.files.stat(ctx, file)
	if err != nil {
		return 0, err
	}
	then := []*api.BaseFile{was}
	err = m.sameSizes(ctx, then, &qemu.Image{Path: was.GetPath(), File: file}, creation)
	if err != nil || isDevice(st) {
		return st.Ino, err
	}
	is, err := m.describe(ctx, was.GetDisk(), was.GetPath(), file)
	if err != nil {
		return st.Ino, err
	}
	return st.Ino, sameBases(then, []*api.BaseFile{is}, creation)
}

// describe identifies an open file, which need not be at path.
func (m *Images) describe(ctx context.Context, disk, path string, file *os.File) (*api.BaseFile, error) {
	d, err := m.digests.compute(ctx, file)
	if err != nil {
		return nil, err
	}
	sum, err := hex.DecodeString(d.SHA256)
	return &api.BaseFile{Disk: disk, Path: path, SizeBytes: uint64(d.Size), ModifiedUnixNs: d.ModifiedNS, Sha256: sum}, err
}

// isOther reports whether the guest is known not to use the file with an inode. After an outage, it may use another
// one than it has got at first.
func (m *Images) isOther(ctx context.Context, h Holder, path string, inode uint64, used *qemu.Image) bool {
	if used == nil || used.Device || used.Shared.Inode == inode {
		return false
	}
	if h.PID == 0 {
		return true
	}
	_, err := m.files.descriptorOf(ctx, h.PID, path, func(st unix.Stat_t) bool { return st.Ino == inode })
	return errors.Is(err, errNotOpen)
}

// identifyOpen identifies the base images of a guest through QEMU's descriptors.
func (m *Images) identifyOpen(ctx context.Context, h Holder) error {
	h.Bases.mu.Lock()
	used := h.Bases.used
	h.Bases.mu.Unlock()
	var files []*api.BaseFile
	for _, d := range h.Spec.Disks {
		if d.Path == "" {
			continue
		}
		if used[d.Name] == nil {
			return errNotOpen
		}
		for layer := used[d.Name]; layer != nil; layer = layer.Backing {
			held, err := m.files.openHeld(ctx, h.PID, layer)
			if err != nil {
				return err
			}
			is, err := m.describe(ctx, d.Name, layer.Path, held.File)
			m.files.close(held.File)
			if err != nil {
				return err
			}
			if int64(is.GetSizeBytes()) != layer.Shared.Size || is.GetModifiedUnixNs() != layer.Shared.ModifiedNS {
				return replaced(layer.Path)
			}
			files = append(files, is)
		}
	}
	return m.record(h.Cluster, h.Spec.Name, h.Bases, files)
}

var errNotOpen = errors.New("the guest does not have it open")

// heldFile is a file that QEMU has open.
type heldFile struct {
	*os.File
	link   string // in /proc
	target string // its present path, unless it was deleted
}

// openHeld opens the regular file that a process has got for an image, which may be nil. The rules have admitted it.
func (f *Files) openHeld(ctx context.Context, pid int, image *qemu.Image) (held heldFile, err error) {
	if pid == 0 || image == nil || image.Device {
		return held, errNotOpen
	}
	is := func(st unix.Stat_t) bool { return st.Dev == image.Shared.Device && st.Ino == image.Shared.Inode }
	if held.link, err = f.descriptorOf(ctx, pid, image.Path, is); err != nil {
		return held, err
	}
	if held.target, err = os.Readlink(held.link); err != nil {
		return held, err
	}
	link := held.link
	held.File, err = call(ctx, f, "open", image.Path, func() (*os.File, error) {
		place, err := vfs.OpenFD(link, unix.O_PATH) // the guest's user may not look into its QEMU
		if err != nil {
			return nil, err
		}
		defer func() { _ = unix.Close(place) }() // it only names the file
		var st unix.Stat_t
		if unix.Fstat(place, &st) != nil || !is(st) { // the descriptor may have been reused
			return nil, errNotOpen
		}
		return openAs(ctx, func() (*os.File, error) {
			fd, err := vfs.OpenFD(fmt.Sprintf("/proc/self/fd/%d", place), unix.O_RDONLY)
			if err != nil {
				return nil, err
			}
			return os.NewFile(uintptr(fd), image.Path), nil
		})
	}, f.close)
	return held, err
}

// descriptorOf returns the link in /proc to a regular file that a process has open (proc_pid_fd(5)), or errNotOpen.
func (f *Files) descriptorOf(ctx context.Context, pid int, path string, is func(unix.Stat_t) bool) (string, error) {
	return call(ctx, f, "find", path, func() (string, error) {
		dir := fmt.Sprintf("/proc/%d/fd", pid)
		entries, err := os.ReadDir(dir)
		if err != nil {
			return "", err
		}
		for _, e := range entries {
			var st unix.Stat_t
			link := filepath.Join(dir, e.Name())
			if unix.Stat(link, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFREG && is(st) {
				return link, nil
			}
		}
		return "", errNotOpen
	}, nil)
}
