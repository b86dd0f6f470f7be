// Package gobuild builds this module's programs for guests.
package gobuild

import (
	"context"

	"fermata/experiments/deb"
)

// Static writes a program to path. Unlike "go build", "go run" keeps the linked binary in the build cache.
func Static(ctx context.Context, program, path string) error {
	_, err := deb.Output(ctx, "", "env", "CGO_ENABLED=0", "go", "run", "-trimpath", "-ldflags=-s -w", "-exec", "cp",
		program, path)
	return err
}
