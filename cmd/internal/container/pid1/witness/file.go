package witness

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/testimony"
)

// maxLine bounds a message. Its details may hold a whole history.
const maxLine = 16 << 20

// file is a file system whose root is testimony.File. It is always empty. Unlike a FIFO, it can be truncated, keeps the
// lines of its writers apart, and decides when a write returns.
type file struct {
	fuse.RawFileSystem
	note    func(testimony.Record)
	handles atomic.Uint64

	mu    sync.Mutex
	begun map[uint64][]byte // lines without their ends, by handle; guarded by mu
}

func serveFile(note func(testimony.Record)) error {
	if err := os.Mkdir(testimony.Dir, 0o755); err != nil {
		return err
	}
	// Programs also put logs there, which must not take all memory.
	if err := unix.Mount("output", testimony.Dir, "tmpfs", unix.MS_NOSUID, "mode=1777,size=25%"); err != nil {
		return fmt.Errorf("mount %s: %w", testimony.Dir, err)
	}
	if err := os.WriteFile(testimony.File, nil, 0o600); err != nil {
		return err
	}
	f := &file{RawFileSystem: fuse.NewDefaultRawFileSystem(), note: note, begun: map[uint64][]byte{}}
	server, err := fuse.NewServer(f, testimony.File, &fuse.MountOptions{
		Name: "fermata", AllowOther: true, DirectMountStrict: true, DisableXAttrs: true, DisableSplice: true,
	})
	if err != nil {
		return fmt.Errorf("mount %s, which needs a kernel with FUSE: %w", testimony.File, err)
	}
	go server.Serve()
	return nil
}

func (f *file) GetAttr(_ <-chan struct{}, _ *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Ino, out.Mode, out.Nlink = fuse.FUSE_ROOT_ID, unix.S_IFREG|0o666, 1
	return fuse.OK
}

func (f *file) SetAttr(_ <-chan struct{}, _ *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	return f.GetAttr(nil, nil, out)
}

func (f *file) StatFs(<-chan struct{}, *fuse.InHeader, *fuse.StatfsOut) fuse.Status { return fuse.OK }

func (f *file) Open(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	out.Fh, out.OpenFlags = f.handles.Add(1), fuse.FOPEN_DIRECT_IO
	return fuse.OK
}

func (f *file) Read(<-chan struct{}, *fuse.ReadIn, []byte) (fuse.ReadResult, fuse.Status) {
	return fuse.ReadResultData(nil), fuse.OK
}

// Write relies on the kernel, which sends the writes of one file one after the other.
func (f *file) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	line := f.swap(in.Fh, nil)
	for part := range bytes.Lines(data) {
		line = append(line, part...)
		// A whole message does not wait for its line feed, which may never come.
		if last := line[len(line)-1]; last == '\n' || last == '}' && json.Valid(line) || len(line) > maxLine {
			f.take(line)
			line = nil
		}
	}
	f.swap(in.Fh, line)
	return uint32(len(data)), fuse.OK
}

func (f *file) Release(_ <-chan struct{}, in *fuse.ReleaseIn) { f.take(f.swap(in.Fh, nil)) }

func (f *file) take(line []byte) {
	if r, matters := testimony.OfLine(bytes.TrimSpace(line)); matters {
		f.note(r)
	}
}

// swap replaces the line that a handle has begun.
func (f *file) swap(handle uint64, line []byte) (before []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	before = f.begun[handle]
	if delete(f.begun, handle); line != nil {
		f.begun[handle] = line
	}
	return before
}
