package rootfs

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/erofs/go-erofs"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/imagetest"
)

// Reproducible images have the time 0, which would allow a compact inode. The content here is a hole.
func TestFinish_KeepsTheSizeOfAHugeFile(t *testing.T) {
	image, err := os.Create(filepath.Join(t.TempDir(), "image"))
	imagetest.Must(t, err)
	defer func() { imagetest.Must(t, image.Close()) }()
	tree, err := New(Target{Image: image})
	imagetest.Must(t, err)
	defer tree.Close()
	const size = 5<<30 + 1
	record := tree.add(inode{mode: unix.S_IFREG, size: size, place: 1}.appendRecord(nil))
	tree.put(root, "b", node{kind: regular, file: tree.put(root, "a", node{kind: regular, record: record})})
	imagetest.Must(t, tree.Finish(t.Context()))
	top, err := erofs.Open(image)
	imagetest.Must(t, err)
	info, err := fs.Stat(top, "b")
	imagetest.Must(t, err)
	if names := info.Sys().(*erofs.Stat).Nlink; info.Size() != size || names != 2 {
		t.Errorf("it has %d bytes and %d names", info.Size(), names)
	}
}
