package cache

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	"fermata/cmd/internal/container/source"
	"fermata/internal/atomicfile"
)

const (
	signalFile = "stop-signal"

	// signalPatience is short, because a node may be unable to reach the registry of an image that the cache has.
	signalPatience = 10 * time.Second
)

// stopSignal returns that of the entry in a directory. It asks the image if an older release has made the entry, or a
// purge has taken the file.
func stopSignal(ctx context.Context, dir string, image source.Image) (string, error) {
	path := filepath.Join(dir, signalFile)
	kept, err := os.ReadFile(path)
	if signal, whole := strings.CutSuffix(string(kept), "\n"); err == nil && whole {
		return signal, nil
	}
	ctx, cancel := context.WithTimeout(ctx, signalPatience)
	defer cancel()
	signal, err := image.StopSignal(ctx)
	if err == nil { // if the quota is full, the next call asks again
		_ = atomicfile.Write(path, []byte(signal+"\n"), atomicfile.Options{Mode: 0o400, Sync: true})
	}
	return signal, err
}
