package qcow2

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
)

func qemuTool(t *testing.T, name string, args ...string) []byte {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %q: %v: %s", name, args, err, out)
	}
	return out
}

// baseImage creates a raw image of size bytes that begins with data.
func baseImage(t *testing.T, size int64, data []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "base.raw")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(path, size); err != nil {
		t.Fatal(err)
	}
	return path
}

// setOf returns the set of the clusters for which has returns true.
func setOf(size int64, has func(i int64) bool) Clusters {
	c := make(Clusters, ClustersLen(size))
	for i := range ceilDiv(size, ClusterBytes) {
		if has(i) {
			c.Add(extent.Extent{Off: i * ClusterBytes, Len: 1})
		}
	}
	return c
}

// write writes the file of an overlay, with the content that put writes at offsets of the disk, and
// lets QEMU check it.
func write(t *testing.T, o Overlay, put func(at func(off int64, p []byte))) string {
	t.Helper()
	l, err := o.Layout()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "overlay.qcow2")
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := l.WriteTables(f); err != nil {
		t.Fatal(err)
	}
	disk := l.Disk(f)
	put(func(off int64, p []byte) {
		if n, err := disk.WriteAt(p, off); err != nil || n != len(p) {
			t.Fatalf("wrote %d of %d bytes at %d: %v", n, len(p), off, err)
		}
	})
	if fi, err := f.Stat(); err != nil || fi.Size() != l.Bytes() {
		t.Errorf("the file has %d bytes, %v, want %d as planned", fi.Size(), err, l.Bytes())
	}
	qemuTool(t, "qemu-img", "check", "-q", "-f", "qcow2", path)
	return path
}

// TestOverlay_Content writes overlays with random clusters in random order, and compares what QEMU
// reads with the sum of base image and overlay.
func TestOverlay_Content(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	for seed := range uint64(12) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			const page = 4096
			size := int64(1+rng.IntN(60*ClusterBytes/512)) * 512
			base, want := make([]byte, size), make([]byte, size)
			for i := range base {
				base[i] = byte(rng.Uint32())
			}
			copy(want, base)
			density := rng.Float64() // of the clusters that the overlay holds
			held := setOf(size, func(int64) bool { return rng.Float64() < density })
			nonZero := make(Clusters, len(held))
			var written []extent.Extent
			for off := int64(0); off < size; off += page {
				e := extent.Extent{Off: off, Len: min(page, size-off)}
				if held.Has(off / ClusterBytes) {
					clear(want[e.Off:e.End()])
				}
				if off/ClusterBytes%5 == 2 || rng.IntN(3) == 0 {
					continue // zeros; every fifth cluster has nothing else
				}
				if n := len(written); n > 0 && written[n-1].End() == off && rng.IntN(20) > 0 {
					written[n-1].Len += e.Len // written at once, also across clusters
				} else {
					written = append(written, e)
				}
				nonZero.Add(e)
			}
			rng.Shuffle(len(written), func(i, j int) { written[i], written[j] = written[j], written[i] })
			path := write(t, Overlay{size, baseImage(t, size, base), "raw", held, nonZero}, func(at func(int64, []byte)) {
				for _, e := range written {
					p := make([]byte, e.Len)
					for i := range p {
						p[i] = byte(rng.Uint32())
						if held.Has((e.Off + int64(i)) / ClusterBytes) {
							want[e.Off+int64(i)] = p[i]
						}
					}
					at(e.Off, p)
				}
			})
			raw := path + ".raw"
			qemuTool(t, "qemu-img", "convert", "-f", "qcow2", "-O", "raw", path, raw)
			got, err := os.ReadFile(raw)
			if err != nil || !bytes.Equal(got, want) {
				t.Errorf("QEMU reads other bytes than base image and overlay have together (%d bytes, want %d; %v)", len(got), len(want), err)
			}
		})
	}
}

// TestOverlay_Limits checks overlays with no clusters, all clusters and few clusters of large disks.
func TestOverlay_Limits(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	const tib = 1 << 40
	few := func(size int64) []int64 { // offsets on both sides of the limits of tables
		return []int64{0, 8191 * ClusterBytes, 8192 * ClusterBytes, size / 2, size - 4096}
	}
	for name, c := range map[string]struct {
		size int64
		held func(i int64) bool
		data []int64 // offsets of pages with data
		full bool    // plan for data in all clusters, so that the file has several refcount blocks
	}{
		"empty disk":       {size: 0},
		"one sector":       {size: 512, held: func(int64) bool { return true }},
		"nothing held":     {size: 3 << 30, held: func(int64) bool { return false }},
		"all zeros":        {size: 3 << 30, held: func(int64) bool { return true }},
		"incomplete end":   {size: 1<<30 + 4096, held: func(i int64) bool { return i >= 1<<14 }, data: []int64{1 << 30}},
		"few of 8 TiB":     {size: 8 * tib, held: func(i int64) bool { return i%(1<<24) == 0 || i == 8191 || i == 8192 || i == 8*tib/ClusterBytes-1 }, data: few(8 * tib)},
		"everything":       {size: 5 << 30, held: func(int64) bool { return true }, data: few(5 << 30), full: true},
		"holes everywhere": {size: 9 << 30, held: func(i int64) bool { return i%2 == 0 || i == 8191 || i == 9<<30/ClusterBytes-1 }, data: few(9 << 30), full: true},
	} {
		t.Run(name, func(t *testing.T) {
			o := Overlay{Size: c.size, Backing: baseImage(t, c.size, nil), BackingFormat: "raw"}
			if c.held != nil {
				o.Held, o.NonZero = setOf(c.size, c.held), make(Clusters, ClustersLen(c.size))
			}
			for _, off := range c.data {
				o.NonZero.Add(extent.Extent{Off: off, Len: 4096})
			}
			if c.full {
				o.NonZero = o.Held
			}
			path := write(t, o, func(at func(int64, []byte)) {
				for i, off := range c.data {
					at(off, bytes.Repeat([]byte{byte(i + 1)}, 4096))
				}
			})
			var st unix.Stat_t
			if err := unix.Stat(path, &st); err != nil || st.Blocks*512 > 16<<20 {
				t.Errorf("the file takes %d bytes, %v, want holes where there is no data", st.Blocks*512, err)
			}
			var args []string
			for i, off := range c.data {
				args = append(args, "-c", fmt.Sprintf("read -P %d %d 4096", i+1, off))
				if off%ClusterBytes == 0 && off+8192 < c.size {
					args = append(args, "-c", fmt.Sprintf("read -P 0 %d 4096", off+4096))
				}
			}
			if out := qemuTool(t, "qemu-io", append(args, "-r", "-f", "qcow2", path)...); bytes.Contains(out, []byte("failed")) {
				t.Errorf("QEMU reads other bytes than were written: %s", out)
			}
		})
	}
}

// TestOverlay_LikeQEMU compares the header and the tables with those of qemu-img, also after QEMU has
// written to the file.
func TestOverlay_LikeQEMU(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	for _, size := range []int64{512, 3<<20 + 512, 7 << 40} {
		base := baseImage(t, size, nil)
		ours := write(t, Overlay{Size: size, Backing: base, BackingFormat: "raw"}, func(func(int64, []byte)) {})
		theirs := filepath.Join(t.TempDir(), "theirs.qcow2")
		qemuTool(t, "qemu-img", "create", "-q", "-u", "-f", "qcow2", "-F", "raw", "-b", base, theirs, strconv.FormatInt(size, 10))
		describe := func(path string) string {
			qemuTool(t, "qemu-io", "-f", "qcow2", "-c", "write -P 7 0 512", path)
			qemuTool(t, "qemu-img", "check", "-q", "-f", "qcow2", path)
			var info map[string]any
			if err := json.Unmarshal(qemuTool(t, "qemu-img", "info", "-f", "qcow2", "--output=json", path), &info); err != nil {
				t.Fatal(err)
			}
			delete(info, "filename")
			delete(info, "actual-size")
			delete(info, "children") // newer versions repeat both there
			return fmt.Sprint(info)
		}
		if got, want := describe(ours), describe(theirs); got != want {
			t.Errorf("disk of %d bytes: qemu-img describes the overlay as\n%s, want\n%s", size, got, want)
		}
		qemuTool(t, "qemu-img", "compare", "-q", "-f", "qcow2", "-F", "qcow2", ours, theirs)
	}
}

func TestOverlay_RefusesTheImpossible(t *testing.T) {
	good := Overlay{Size: 9 * ClusterBytes, Backing: "/b", BackingFormat: "raw", Held: make(Clusters, 2), NonZero: make(Clusters, 2)}
	for name, spoil := range map[string]func(o *Overlay){
		"":           func(*Overlay) {},
		"size":       func(o *Overlay) { o.Size-- },
		"negative":   func(o *Overlay) { o.Size, o.Held, o.NonZero = -512, nil, nil },
		"too large":  func(o *Overlay) { o.Size, o.Held, o.NonZero = maxDisk+512, nil, nil },
		"no backing": func(o *Overlay) { o.Backing = "" },
		"long path":  func(o *Overlay) { o.Backing = strings.Repeat("x", maxBacking+1) },
		"format":     func(o *Overlay) { o.BackingFormat = strings.Repeat("x", ClusterBytes) },
		"held":       func(o *Overlay) { o.Held = o.Held[:1] },
		"non-zero":   func(o *Overlay) { o.NonZero = make(Clusters, 3) },
	} {
		o := good
		spoil(&o)
		if _, err := o.Layout(); (err != nil) != (name != "") {
			t.Errorf("%q: %v", name, err)
		}
	}
}
