package repository_test

import (
	"bytes"
	"errors"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/imageio/vfs/faultfs"
)

// large returns an image that fills several buffers of a pack: noise, pages of all kinds, and some of the noise again.
func large() []byte {
	b := noise(1, 9<<20)
	return append(append(b, image(1, 2<<20)...), b[3<<20:4<<20+100]...)
}

type buffer []byte

func (b buffer) WriteAt(p []byte, off int64) (int, error) { return copy(b[off:], p), nil }

// readOnce reads the only image of checkpoint 1 as an agent does, and fails the test if it gets wrong bytes.
func readOnce(t *testing.T, r *repository.Repository, want []byte) error {
	t.Helper()
	m, err := r.Manifest(t.Context(), "web", 1)
	if err != nil {
		return err
	}
	rd, err := r.Within(t.Context(), 0).NewReader(t.Context(), m.Packs)
	if err != nil {
		return err
	}
	got := make(buffer, len(want))
	err = rd.ReadImage(t.Context(), m.Guests[0].Objects[0].Ref(), got, repository.ReadOptions{Once: true})
	if err == nil && !bytes.Equal(got, want) {
		t.Error("the image differs from the one that was stored")
	}
	return err
}

// largestPack returns the path of the largest pack.
func largestPack(t *testing.T, dir string) (path string, size int) {
	t.Helper()
	err := filepath.WalkDir(dir, func(p string, d fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(p, ".pack") {
			return err
		}
		info, err := d.Info()
		if err == nil && int(info.Size()) > size {
			path, size = p, int(info.Size())
		}
		return err
	})
	if err != nil || size == 0 {
		t.Fatalf("no pack in %s: %v", dir, err)
	}
	return path, size
}

// cachedBytes returns how much of a file is in the page cache, or 0 if the file system or the kernel has no way to
// avoid or to tell that.
func cachedBytes(t *testing.T, path string) int {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return 0
	}
	defer func() { _ = f.Close() }()
	var st unix.Statfs_t
	var stat unix.Cachestat_t
	if unix.Fstatfs(int(f.Fd()), &st) != nil || st.Type != unix.EXT4_SUPER_MAGIC && st.Type != unix.XFS_SUPER_MAGIC ||
		unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &stat, 0) != nil {
		return 0
	}
	return int(stat.Cache) * os.Getpagesize()
}

func TestDirect_LeavesThePageCacheAlone(t *testing.T) {
	want := append(large(), noise(2, 36<<20)...)
	cfg := repository.Config{Dir: filepath.Join(t.TempDir(), "repo"), Direct: true, Workers: 1}
	r := mustCreate(t, cfg)
	mustCheckpoint(t, r.Within(t.Context(), 0), 1, map[string][]byte{"a": want})
	path, size := largestPack(t, cfg.Dir)
	if cached := cachedBytes(t, path); cached > size/2 {
		t.Errorf("writing has left %d of %d bytes in the page cache", cached, size)
	}
	if err := readOnce(t, r, want); err != nil {
		t.Fatal(err)
	}
	if cached := cachedBytes(t, path); cached > size/2 {
		t.Errorf("reading has left %d of %d bytes in the page cache", cached, size)
	}
}

func TestReadOnce_FindsAFlippedBit(t *testing.T) {
	want := large()
	for name, key := range map[string]*seal.Key{"plain": nil, "encrypted": new(seal.Key)} {
		t.Run(name, func(t *testing.T) {
			cfg := repository.Config{Dir: filepath.Join(t.TempDir(), "repo"), Direct: true, Key: key, PackBytes: 5 << 20}
			r := mustCreate(t, cfg)
			mustCheckpoint(t, r, 1, map[string][]byte{"a": want})
			if err := readOnce(t, r, want); err != nil {
				t.Fatal(err)
			}
			path, size := largestPack(t, cfg.Dir)
			content, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			content[size/2] ^= 1
			if err := os.WriteFile(path, content, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := readOnce(t, r, want); !errors.Is(err, repository.ErrCorrupt) {
				t.Errorf("error %v, want %v", err, repository.ErrCorrupt)
			}
		})
	}
}

// TestDirect_OnAFaultyFileSystem has several writes in flight, which ext4 and tmpfs do not get.
func TestDirect_OnAFaultyFileSystem(t *testing.T) {
	f, dir := mountFaulty(t)
	base := mustCreate(t, repository.Config{Dir: dir, Direct: true})
	r, images := base.Within(t.Context(), 0), map[string][]byte{"a": large()}
	var calls atomic.Int32
	fail := func(which faultfs.Op, first, last int32, errno syscall.Errno) {
		calls.Store(0)
		f.Rule(func(op faultfs.Op, _ string) faultfs.Fault {
			if op != which {
				return faultfs.Fault{}
			}
			if n := calls.Add(1); n < first || n > last {
				return faultfs.Fault{}
			}
			return faultfs.Fault{Errno: errno}
		})
	}
	fail(faultfs.Write, 6, math.MaxInt32, syscall.ENOSPC)
	if err := checkpoint(t.Context(), r, 1, images); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("error %v, want %v", err, syscall.ENOSPC)
	}
	fail(faultfs.Write, 1, 1, syscall.EINVAL) // as if the alignment did not suffice
	mustCheckpoint(t, r, 1, images)
	fail(faultfs.Read, 6, 8, syscall.ENOTCONN)
	if err := readOnce(t, base, images["a"]); err != nil {
		t.Errorf("after a transient error: %v", err)
	}
}
