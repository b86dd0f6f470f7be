package rootfs_test

import (
	"archive/tar"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"path"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/rootfs"
)

// motley returns three layers that have n random entries each, of all types. They replace and hide one another,
// also through links. Most files have up to size bytes.
func motley(seed uint64, n, size int) (layers [][]imagetest.Entry) {
	r := rand.New(rand.NewPCG(seed, 0))
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	upTo := func(most ...int) int { return r.IntN(1 + most[r.IntN(len(most))]) }
	for range 3 {
		layer := imagetest.Layer("kept=1 d0/ link->" + pick("d0", "/d0", "new/../d0"))[:2+r.IntN(2)]
		for i := range n {
			dir := pick("", "d0", fmt.Sprintf("d%d", upTo(3, 30)), fmt.Sprintf("d%d/d%d", upTo(3), upTo(3, n)))
			if len(layer) > 2 && layer[2].Name == "link" && r.IntN(20) == 0 {
				dir = "link"
			}
			name := pick("f", "f", "+", ".", ".-", "\xff") + strings.Repeat("n", upTo(0, 9, 9, 240)) + fmt.Sprint(upTo(9, n, n))
			e := imagetest.Entry{Header: tar.Header{
				Mode: int64(upTo(0o7777)), Uid: upTo(0, 9, 9, 1<<17), Gid: upTo(0, 9, 9, 1<<17),
				ModTime: time.Unix(int64(seed%2)*1e9+int64(upTo(0, 0, 0, 0, 9)), int64(upTo(0, 0, 0, 0, 9))),
			}}
			switch r.IntN(40) {
			case 0, 1:
				e.Typeflag, name = tar.TypeDir, fmt.Sprintf("d%d", upTo(3, n))
			case 2, 3:
				e.Typeflag, e.Linkname = tar.TypeSymlink, strings.Repeat("t", 1+upTo(9, 99, 4094))
			case 4, 5:
				e.Typeflag, e.Linkname = tar.TypeLink, "kept"
				if last := layer[len(layer)-1]; last.Typeflag != tar.TypeDir && !strings.Contains(last.Name, ".wh.") {
					e.Linkname = last.Name
				}
			case 6:
				e.Typeflag, e.Devmajor, e.Devminor = pick("3", "4", "6")[0], int64(upTo(4095)), int64(upTo(1<<19))
			case 7:
				name = ".wh." + name
			case 8:
				if name = fmt.Sprintf(".wh.d%d", 1+upTo(3, n)); dir != "" && r.IntN(n) < 40 {
					name = ".wh..wh..opq"
				}
			case 9:
				e.Content = strings.Repeat(fmt.Sprintf("%7d ", i), upTo(size/8, size/8, 520, 3000))
			default:
				e.Content = strings.Repeat(fmt.Sprintf("%7d ", i), 1+size/8)[:upTo(size)]
			}
			e.Name, e.PAXRecords = path.Join(dir, name), map[string]string{}
			for range upTo(0, 0, 0, 0, 0, 0, 0, 3) {
				key := pick("user.a", "user.bb", "trusted.overlay.x", "security.selinux", "security.capability", "odd.name",
					"trusted.t", "lustre.l", "system.posix_acl_access", "system.posix_acl_default")
				e.PAXRecords["SCHILY.xattr."+key] = strings.Repeat("v", upTo(9, 9, 9, 99, 99, 5000))
			}
			layer = append(layer, e)
		}
		layers = append(layers, layer)
	}
	return layers
}

// The digests of the edition First are those of what "fermata container pull" of that release makes. The others are as
// binding: after a change, a purged cache could not be filled with what checkpoints refer to.
func TestFinish_KeepsTheBytesOfEachEdition(t *testing.T) {
	for _, c := range []struct {
		seed           uint64
		n, size        int
		first, current string // the second is empty if it is the same
	}{
		{2, 300, 20_000, "0df2b67334d28863407b2ecc15d2b7ac", ""},
		{3, 300, 9000, "33c60fc0335f71dc1b9ea08f96bb5e73", "b520b46aa2adc6f34a528ba684ccd16b"}, // corrected,
		{4, 3000, 700, "60e9752c4d84986ce674199479d2c9bc", "b88bf75e86b0f1d8e2edc13349b4e4c2"}, // and packed,
		{5, 9000, 100, "5cdb5b22d04ce5eca54c5689f14b448b", "81eac689f34a1c632266cb3c99f86f8a"}, // skips small files,
	} {
		layers := motley(c.seed, c.n, c.size)
		if c.current == "" {
			c.current = c.first
		}
		for edition, want := range map[rootfs.Edition]string{rootfs.First: c.first, rootfs.Current: c.current} {
			image, _, err := convert(t, edition, layers...)
			if got := fmt.Sprintf("%.16x", sha256.Sum256(image)); err != nil || got != want {
				t.Errorf("seed %d, edition %d: the digest is %s, want %s; %v", c.seed, edition, got, want, err)
			}
		}
	}
}
