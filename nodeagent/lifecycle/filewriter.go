package lifecycle

import (
	"context"
	"errors"
	"io"
	"os"

	"fermata/protocol/api"
	"fermata/vmm"
	"fermata/vmm/uffd"
)

// fillFile restores a memory block into its empty file, with all processors if the host allows.
func (b *builder) fillFile(ctx context.Context, obj *api.ImageObject, f *os.File, mem vmm.Memory) error {
	if !hasTransparentHugePages(mem.Path) { // which a FileWriter would not create
		if w, err := uffd.NewFileWriter(f, int(mem.Offset)+int(mem.Size)); err == nil {
			return errors.Join(b.readObject(ctx, obj, io.NewOffsetWriter(w, mem.Offset)), w.Close())
		}
	}
	return b.readObject(ctx, obj, io.NewOffsetWriter(f, mem.Offset))
}
