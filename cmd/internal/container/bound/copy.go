package bound

import (
	"context"
	"os"

	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source"
)

// Copy returns an image whose file system exists already. write puts that into an empty file. The identity must be
// one that no other content has.
func Copy(identity string, write func(context.Context, *os.File) error) source.Image {
	return &copied{image{identity: identity}, write}
}

type copied struct {
	image
	fill func(context.Context, *os.File) error
}

// Write implements source.Image.
func (c *copied) Write(ctx context.Context, to rootfs.Target, _ source.Progress) (source.Root, error) {
	return source.Root{FileSystem: FileSystem}, c.fill(ctx, to.Image)
}
