package rootfs_test

import (
	"archive/tar"
	"bufio"
	"cmp"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"strings"
	"testing"

	"fermata/cmd/internal/container/rootfs"
)

func residentMiB(t *testing.T, field string) (n int) {
	status, err := os.ReadFile("/proc/self/status")
	must(t, err)
	_, rest, _ := strings.Cut(string(status), field+":")
	_, err = fmt.Sscan(rest, &n)
	must(t, err)
	return n >> 10
}

// stream converts a layer of n entries that is never in memory, and returns by how much that has grown at most.
func stream(t *testing.T, n int, entry func(i int) tar.Header) (grownMiB int, _ error) {
	debug.FreeOSMemory()
	must(t, os.WriteFile("/proc/self/clear_refs", []byte("5"), 0)) // resets the peak; see proc_pid_clear_refs(5)
	before := residentMiB(t, "VmRSS")
	r, w := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		buffer := bufio.NewWriterSize(w, 1<<20)
		archive := tar.NewWriter(buffer)
		var err error
		for i := 0; i < n && err == nil; i++ {
			h := entry(i)
			if err = archive.WriteHeader(&h); err == nil {
				_, err = archive.Write(make([]byte, h.Size))
			}
		}
		w.CloseWithError(cmp.Or(err, archive.Close(), buffer.Flush()))
	}()
	tree, _ := newTree(t, rootfs.Current)
	err := tree.Apply(t.Context(), bufio.NewReader(r))
	must(t, r.Close())
	if <-written; err == nil {
		err = tree.Finish(t.Context())
	}
	return residentMiB(t, "VmHWM") - before, err
}

func withAttribute(i int) tar.Header {
	records := map[string]string{"SCHILY.xattr.user.a": strings.Repeat("v", 60_000)}
	return tar.Header{Name: fmt.Sprint(i), PAXRecords: records}
}

// TestLong_Memory leaves 64 of the 256 MiB to the rest of a command. It takes about 3 minutes.
func TestLong_Memory(t *testing.T) {
	const most, prime = rootfs.MaxEntries, 1_000_003
	for name, c := range map[string]struct {
		n       int
		refusal string
		entry   func(i int) tar.Header
	}{
		"small files": {most, "", func(i int) tar.Header { return tar.Header{Name: fmt.Sprint(i), Size: 9} }},
		"one more":    {most + 1, "2000000 files", func(i int) tar.Header { return tar.Header{Name: fmt.Sprint(i)} }},
		"long names in disorder": {most, "", func(i int) tar.Header {
			return tar.Header{Name: fmt.Sprintf("%0255d", i*prime%most), Format: tar.FormatGNU}
		}},
		"attributes":          {8900, "", withAttribute},
		"too many attributes": {9000, "more than 512 MiB", withAttribute},
		"deep trees": {most / 2000, "", func(i int) tar.Header {
			return tar.Header{Name: fmt.Sprint(i, strings.Repeat("/d", 1999))}
		}},
		"hard links": {most, "", func(i int) tar.Header {
			return tar.Header{Name: fmt.Sprint(i), Typeflag: []byte{tar.TypeReg, tar.TypeLink}[min(i, 1)], Linkname: "0"}
		}},
		"whiteouts": {most - 1, "", func(i int) tar.Header {
			return tar.Header{Name: []string{fmt.Sprint("d/", i), fmt.Sprint("d/.wh.", i-1), "d/.wh..wh..opq"}[i%3]}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			grown, err := stream(t, c.n, c.entry)
			if t.Logf("%d MiB", grown); grown > 192 || (err == nil) != (c.refusal == "") ||
				!strings.Contains(fmt.Sprint(err), c.refusal) {
				t.Errorf("%d MiB, and %v; want %q", grown, err, c.refusal)
			}
		})
	}
}
