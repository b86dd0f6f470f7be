package cache

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"

	"fermata/cmd/internal/container/source"
)

const serviceFile = "service.json"

// ReadService sets Service. It asks the image if an older release has made the entry, or a purge has taken the file.
// Get leaves that to those who need it, because it may wait for a registry that a node cannot reach.
func (e *Entry) ReadService(ctx context.Context, image source.Image) error {
	path := filepath.Join(filepath.Dir(e.Path), serviceFile)
	kept, err := os.ReadFile(path)
	if err == nil && json.Unmarshal(kept, &e.Service) == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, signalPatience)
	defer cancel()
	if e.Service, err = image.Service(ctx); err != nil {
		return err
	}
	if kept, err = json.Marshal(e.Service); err == nil {
		_ = put(path, kept) // if the quota is full, the next call asks again
	}
	return err
}
