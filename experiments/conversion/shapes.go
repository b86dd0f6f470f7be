package main

import (
	"archive/tar"
	"fmt"
	"math"
	"math/rand/v2"
	"path"
	"strings"
)

// shape is a kind of image. Each function writes one of its layers.
type shape struct {
	name    string
	layers  []func(*filler)
	refused bool
}

func shapes(o options) []shape {
	one := func(n int, entry func(i int) tar.Header) []func(*filler) {
		return []func(*filler){func(f *filler) {
			for i := 0; i < n && f.err == nil; i++ {
				f.add(entry(i))
			}
		}}
	}
	spread := func(i int, prefix string) string { return fmt.Sprintf("usr/lib/%d/%s%07d.dat", i/1000, prefix, i) }
	empty := func(i int) tar.Header { return tar.Header{Name: fmt.Sprintf("usr/lib/all/%07d.dat", i)} }
	all := []shape{
		{"Debian", debian(int64(o.sizeMiB) * mib), false},
		{"300 bytes each", one(o.files, func(i int) tar.Header { return tar.Header{Name: spread(i, ""), Size: 300} }), false},
		{"empty, one directory", one(o.files, empty), false},
		{"empty, long names", one(o.files, func(i int) tar.Header {
			return tar.Header{Name: spread(i, strings.Repeat("n", 244))}
		}), false},
		{"empty, attributes", one(o.files, func(i int) tar.Header {
			records := map[string]string{"SCHILY.xattr.user.origin": fmt.Sprintf("%0300d", i)}
			return tar.Header{Name: spread(i, ""), PAXRecords: records}
		}), false},
	}
	if o.beyond > 0 {
		all = append(all, shape{"too many, refused", one(o.beyond, empty), true})
	}
	return all
}

// sizeClasses counts the files in the /usr of a Debian with compilers, 130,000 in 6 GiB. Those of class i have from
// 4^i to 4^(i+1) bytes.
var sizeClasses = []int{1014, 234, 864, 6330, 29931, 48336, 25629, 12885, 4397, 979, 333, 107, 40, 5}

// layerPercent divides an image among its layers.
var layerPercent = []int64{4, 12, 40, 28, 10, 5, 1}

// file is one that a layer adds.
type file struct {
	path string
	size int64
}

// plan returns the files of a layer. Most are small, and most bytes are in large ones.
func plan(number int, bytes int64) (files []file) {
	random, total := rand.New(rand.NewPCG(1, uint64(number))), 0
	for _, n := range sizeClasses {
		total += n
	}
	for left := bytes; left > 0; {
		class := 0
		for n := random.IntN(total); n >= sizeClasses[class]; class++ {
			n -= sizeClasses[class]
		}
		size, n := min(int64(math.Pow(4, float64(class)+random.Float64())), left, bytes/4+1), len(files)
		files = append(files, file{
			fmt.Sprintf("usr/lib/layer%d/package-%d/module-%d/source_file_%d.dat", number, n/400, n/10, n), size,
		})
		left -= size
	}
	return files
}

// debian returns layers that have this many bytes in files, and a symbolic link for one in twenty.
func debian(bytes int64) (layers []func(*filler)) {
	for i, percent := range layerPercent {
		layers = append(layers, func(f *filler) {
			if i > 0 {
				below := plan(i-1, bytes*layerPercent[i-1]/100)
				for j := 0; j < len(below); j += 50 {
					f.remove(below[j])
				}
			}
			for j, added := range plan(i, bytes*percent/100) {
				if j%20 == 0 {
					f.add(tar.Header{Name: added.path + ".1", Typeflag: tar.TypeSymlink, Linkname: path.Base(added.path)})
				}
				f.add(tar.Header{Name: added.path, Size: added.size})
			}
		})
	}
	return layers
}
