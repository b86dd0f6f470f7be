package packstore

import (
	"context"
	"errors"
	"io/fs"

	"golang.org/x/sync/errgroup"

	"fermata/imageio/pack"
)

// Usable reports for each pack whether new rounds may rely on it: it is final, and has no mark of damage. It lists
// no directory.
func (s *Store) Usable(ctx context.Context, ids []pack.ID) ([]bool, error) {
	usable := make([]bool, len(ids))
	var g errgroup.Group
	g.SetLimit(metadataReaders)
	for i, id := range ids {
		g.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			_, err := s.Size(id)
			if err == nil {
				_, err = s.files.FS.Stat(s.damagedPath(id))
				usable[i] = err != nil
			}
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			return err
		})
	}
	return usable, g.Wait()
}
