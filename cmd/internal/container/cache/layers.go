package cache

import (
	"os"

	"fermata/cmd/internal/container/source"
)

// keepLayers lets an image keep what it downloads, for the next command if this one fails. Call release when the cache
// has the image. If no command gets that far, the sweep of any release finds the directory abandoned.
func (c Cache) keepLayers(image source.Image) (release func()) {
	dir := c.path(newPrefix + image.Identity() + "-kept")
	source.KeepIn(image, dir)
	return func() { _ = os.RemoveAll(dir) } // the next call tries again
}
