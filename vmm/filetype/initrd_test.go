package filetype_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"

	"fermata/vmm/filetype"
)

// archives returns one archive of cpio -H newc, plain and as gzip, xz, zstd, lz4 -l and bzip2 have compressed it.
func archives(t testing.TB) map[string][]byte {
	t.Helper()
	all := map[string][]byte{}
	for _, kind := range []string{"cpio", "gz", "xz", "zst", "lz4", "bz2"} {
		data, err := os.ReadFile("testdata/initrd." + kind)
		if err != nil {
			t.Fatal(err)
		}
		all[kind] = data
	}
	return all
}

func checkInitrd(t *testing.T, data []byte) error {
	t.Helper()
	return checkInitrdUntil(t.Context(), t, data)
}

func checkInitrdUntil(ctx context.Context, t *testing.T, data []byte) error {
	t.Helper()
	f, err := filetype.Read("f", bytes.NewReader(data), int64(len(data)))
	if err != nil {
		t.Fatal(err)
	}
	return f.CheckInitrd(ctx, file(t, 1024, map[int]string{0x202: "HdrS"}))
}

// Distributions put a plain archive with microcode first, and people append their own files.
func TestCheckInitrd_FindsTheEndOfEachArchive(t *testing.T) {
	all := archives(t)
	for kind, whole := range all {
		for name, before := range map[string][]byte{"nothing": nil, "microcode": all["cpio"], "itself": whole} {
			for _, after := range []string{"", "\x00\x00\x00", "key = value\n#BOOTCONFIG\n"} {
				if err := checkInitrd(t, slices.Concat(before, whole, []byte(after))); err != nil {
					t.Errorf("%s between %s and %q: %v", kind, name, after, err)
				}
			}
			cuts := []int{20, len(whole) / 2, len(whole) - 1}
			if kind == "cpio" {
				cuts[2] = bytes.Index(whole, []byte("TRAILER")) // it ends with padding
			}
			for _, cut := range cuts {
				err := checkInitrd(t, slices.Concat(before, whole[:cut]))
				if !errors.Is(err, filetype.ErrTruncated) {
					t.Errorf("%d bytes of %s after %s: %v", cut, kind, name, err)
				}
			}
		}
	}
}

func TestCheckInitrd_FollowsAllKindsOfZstdBlocks(t *testing.T) {
	content := make([]byte, 3<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content[:2<<20]) // never fails
	z, err := zstd.NewWriter(nil)
	if err != nil {
		t.Fatal(err)
	}
	whole := z.EncodeAll(append(content, archives(t)["cpio"]...), nil)
	says(t, checkInitrd(t, whole), "")
	says(t, checkInitrd(t, whole[:len(whole)-5]), "end within zstd data")
	// A download into a file that was allocated first.
	says(t, checkInitrd(t, append(whole[:1<<20], make([]byte, 1<<20+1)...)), "end within zstd data")
}

func TestCheckInitrd_RefusesACompressedTarArchive(t *testing.T) {
	var data bytes.Buffer
	z := gzip.NewWriter(&data)
	w := tar.NewWriter(z)
	if err := errors.Join(w.WriteHeader(&tar.Header{Name: "init"}), w.Close(), z.Close()); err != nil {
		t.Fatal(err)
	}
	says(t, checkInitrd(t, data.Bytes()), "a tar archive that is compressed, not a RAM disk")
}

func TestCheckInitrd_EndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := checkInitrdUntil(ctx, t, archives(t)["gz"]); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}
