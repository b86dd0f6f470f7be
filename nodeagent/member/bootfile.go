package member

import (
	"context"
	"fmt"
	"io"
	"os"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/internal/pages"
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
	return s.putUnchanging(ctx, g, name, info.Size(), f)
}

func (s resumedSession) putUnchanging(
	ctx context.Context, g *guestCut, name string, size int64, content io.ReaderAt,
) (*api.ImageObject, error) {
	source := unchanging{repository.SectionOf(content, 0, size, extent.Of(extent.Extent{Len: size}))}
	o := capture.Object{Kind: storage.KindBootFile, Name: name, Source: source}
	image, err := g.draft.Put(ctx, pages.Fixed, o, repository.PutOptions{Background: s.paced})
	if err != nil {
		return nil, fmt.Errorf("store %s %s: %w", o.Kind, name, err)
	}
	return storage.ObjectOf(o.Kind, name, image.Ref), nil
}
