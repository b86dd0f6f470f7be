package member

import (
	"context"
	"fmt"
	"os"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

// putBootFile stores a boot file, so that a restart does not need the original. The guest has its own copy, which
// never changes, so only the first checkpoint reads it.
func (s resumedSession) putBootFile(ctx context.Context, g *guestCut, name, path string) (*api.ImageObject, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", name, err)
	}
	defer func() { _ = f.Close() }() // we have only read from it
	info, err := f.Stat()
	if err != nil {
		return nil, fmt.Errorf("size of %s: %w", name, err)
	}
	key, all := objectKey{storage.KindBootFile, name}, extent.Extent{Len: info.Size()}
	v := &volume{base: s.baseline(g.Spec.Name, key.kind, name), instant: capture.Nothing{}}
	g.bootFiles = append(g.bootFiles, v)
	opt := repository.PutOptions{Background: s.paced}
	if base := v.base.images[key]; base != nil && base.Ref.Size == all.Len && !s.options.Full {
		opt.Base, opt.Audit = base, s.options.Audit
	}
	image, err := s.writer.PutImage(ctx, unchanging{repository.SectionOf(f, 0, all.Len, extent.Of(all))}, opt)
	if err != nil {
		return nil, fmt.Errorf("store %s %s: %w", key.kind, name, err)
	}
	v.stored = []stored{{objectKey: key, image: image}}
	return storage.ObjectOf(key.kind, name, image.Ref), nil
}
