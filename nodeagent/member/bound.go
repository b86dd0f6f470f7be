package member

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"fermata/imageio/basefile"
	"fermata/internal/provenance"
	"fermata/nodeagent/hostfile"
	"fermata/protocol/api"
)

// includeBoundFiles adds a copy of the disk with the files that a container binds to its image. Restarts use the disk
// in the cache of containers. But people edit the files, so nothing else could bring it back after a purge.
func (s resumedSession) includeBoundFiles(ctx context.Context, g *guestCut, image *api.GuestImage) error {
	i := slices.IndexFunc(image.Files, func(f *api.BaseFile) bool { return f.Disk == provenance.BindsDisk })
	if i < 0 || provenance.Of(g.Spec).Binds == "" {
		return nil
	}
	file := basefile.File{Size: int64(image.Files[i].SizeBytes), Path: image.Files[i].Path}
	copy(file.SHA256[:], image.Files[i].Sha256)
	var r *basefile.Reader
	open := sync.OnceValue(func() (err error) { // most checkpoints take over the copy of the one before
		if strings.Contains(g.report.RestartNeeds, file.Path) {
			return errors.New("the cache of containers is gone, or hangs")
		}
		if err = s.node.Images.Find(hostfile.As(ctx, g.Spec.GetUser()), file); err == nil {
			r, err = s.node.Images.Open(ctx, file)
		}
		return err
	})
	stored, err := s.putUnchanging(ctx, g, provenance.BindsDisk, file.Size, readerAt(func(p []byte, off int64) error {
		if err := open(); err != nil {
			return err
		}
		return r.ReadAt(ctx, p, off)
	}))
	if r != nil {
		r.Close()
	}
	if err == nil {
		image.Objects = append(image.Objects, stored)
	} else if s.options.LastChance && ctx.Err() == nil {
		s.node.Host.Log.Warn("the last checkpoint has no copy of the bound files",
			"cluster", g.Cluster, "guest", g.Spec.Name, "error", err)
		return nil
	}
	return err
}

// readerAt fills p. After an error, it may still write to p, as basefile.Reader does.
type readerAt func(p []byte, off int64) error

// ReadAt implements io.ReaderAt.
func (r readerAt) ReadAt(p []byte, off int64) (int, error) {
	own := make([]byte, len(p))
	if err := r(own, off); err != nil {
		return 0, err
	}
	return copy(p, own), nil
}
