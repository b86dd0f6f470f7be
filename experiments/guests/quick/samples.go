package quick

import (
	"context"
	"os"
	"path/filepath"
)

// The places of the sample campaigns and of the files that they boot, below the top of the source tree.
const (
	SamplesDir = "configs/campaigns"
	BuildDir   = "build/quick"
)

// Stage copies the samples of the source tree at top to the same place below dir, and builds images for them there. It
// returns the directory of the copies.
func Stage(ctx context.Context, top, guestDir, dir string, images ...Image) (string, error) {
	samples := filepath.Join(dir, SamplesDir)
	if err := os.CopyFS(samples, os.DirFS(filepath.Join(top, SamplesDir))); err != nil {
		return "", err
	}
	return samples, Build(ctx, guestDir, filepath.Join(dir, BuildDir), images...)
}
