package rootfs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/erofs/go-erofs"

	"fermata/cmd/internal/container/imagetest"
)

// Reproducible images have the time 0, which would allow a compact inode. The content here is a hole.
func TestFinish_KeepsTheSizeOfAHugeFile(t *testing.T) {
	image, imageErr := os.Create(filepath.Join(t.TempDir(), "image"))
	scratch, err := os.Create(image.Name() + ".scratch")
	imagetest.Must(t, errors.Join(imageErr, err))
	defer func() { imagetest.Must(t, errors.Join(image.Close(), scratch.Close())) }()
	const size = 5<<30 + 1
	tree, huge := New(image), &inode{modified: time.Unix(0, 0), extent: extent{blockBytes, size}}
	tree.root.children["a"], tree.root.children["b"] = &link{inode: huge}, &link{inode: huge}
	imagetest.Must(t, tree.Finish(t.Context(), scratch))
	root, err := erofs.Open(image)
	imagetest.Must(t, err)
	info, err := fs.Stat(root, "b")
	imagetest.Must(t, err)
	if names := info.Sys().(*erofs.Stat).Nlink; info.Size() != size || names != 2 {
		t.Errorf("it has %d bytes and %d names", info.Size(), names)
	}
}
