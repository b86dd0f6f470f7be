package quick

import (
	"context"
	"os"
	"path/filepath"
)

// The places of the sample campaigns and of the files that they boot, below the top of the source tree.
const (
	SamplesDir = "configs/campaigns"
	BuildDir   = "build/quick"
)

// Stage copies the samples of the source tree at top to the same place below dir, and builds images for them there. It
// returns the directory of the copies.
func Stage(ctx context.Context, top, guestDir, dir string, images ...Image) (string, error) {
	samples := filepath.Join(dir, SamplesDir)
	if err := os.CopyFS(samples, os.DirFS(filepath.Join(top, SamplesDir))); err != nil {
		return "", err
	}
	return samples, Build(ctx, guestDir, filepath.Join(dir, BuildDir), images...)
}

// Register returns the image with the replicated register.
func Register() Image {
	return Image{Name: "register", Programs: []Program{{Name: "register", Package: "fermata/experiments/faults/register"}}}
}

// Shipper returns the image with the replicated journal.
func Shipper() Image {
	return Image{Name: "shipper", Programs: []Program{{Name: "shipper", Package: "fermata/experiments/faults/shipper"}}}
}

// DebianSQLite is the program of Debian's package sqlite3.
const DebianSQLite = "/usr/bin/sqlite3"

// SQLite returns the image with DebianSQLite.
func SQLite() Image {
	files := WithLibraries("libsqlite3.so.0", "libreadline.so.8", "libtinfo.so.6", "libz.so.1", "libm.so.6")
	files["/bin/sqlite3"] = DebianSQLite
	return Image{Name: "sqlite", Files: files}
}

// WithLibraries returns the Files with which a program of Debian runs, if it needs these libraries besides libc.
func WithLibraries(names ...string) map[string]string {
	const loader = "/lib64/ld-linux-x86-64.so.2"
	files := map[string]string{loader: loader}
	for _, name := range append(names, "libc.so.6") {
		path := filepath.Join("/lib/x86_64-linux-gnu", name)
		files[path] = path
	}
	return files
}
