package engine

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/blockowner"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/coordinator/spec"
	"fermata/imageio/extent"
	"fermata/protocol/text"
)

// namingTime limits the search for the files of lost writes, which copies their disks.
const namingTime = 5 * time.Minute

// changesRoot is the directory of spec.ChangesDisk that is a container's root.
const changesRoot = "/upper"

// byDisk divides writes, which are numbered disk by disk, without copying them.
func byDisk(writes []outcome.Write) (disks [][]outcome.Write) {
	for len(writes) > 0 {
		n := slices.IndexFunc(writes, func(w outcome.Write) bool { return w.Disk != writes[0].Disk })
		if n < 0 {
			n = len(writes)
		}
		disks, writes = append(disks, writes[:n]), writes[n:]
	}
	return disks
}

// nameFiles says in a breach to which files its writes belong, or why that is unknown.
func (e *Engine) nameFiles(ctx context.Context, b *outcome.Breach, guest string) {
	ctx, cancel := context.WithTimeout(ctx, namingTime)
	defer cancel()
	for _, writes := range byDisk(b.Writes) {
		e.Observer.Doing("looking for the files of the lost writes on disk " + writes[0].Disk)
		if err := e.nameOnDisk(ctx, b.Checkpoint, guest, writes); err != nil {
			b.Unnamed = append(b.Unnamed, outcome.UnreadDisk{Disk: writes[0].Disk, Reason: text.OneLine(err)})
		}
	}
}

func (e *Engine) nameOnDisk(ctx context.Context, checkpoint, guest string, writes []outcome.Write) (err error) {
	debugfs, err := blockowner.Find()
	if err != nil {
		return err
	}
	image, err := e.copyDisk(ctx, checkpoint, guest, writes[0].Disk)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, image.Close()) }()
	parts := make([]extent.Extent, len(writes))
	for i, w := range writes {
		parts[i] = extent.Extent{Off: int64(w.OffsetBytes), Len: int64(w.Bytes)}
	}
	files, err := debugfs.Files(ctx, image, parts)
	for i, names := range files {
		for _, name := range names {
			if inside, is := strings.CutPrefix(name+"/", changesRoot+"/"); is && writes[i].Disk == spec.ChangesDisk {
				name = filepath.Join("/", inside)
			}
			writes[i].Files = append(writes[i].Files, name)
		}
	}
	return err
}

// copyDisk returns a raw image without a name. It leaves the way to the repository, and its key, to the command that
// knows them.
func (e *Engine) copyDisk(ctx context.Context, checkpoint, guest, disk string) (*os.File, error) {
	dir, err := os.MkdirTemp(filepath.Dir(e.dirOf(0)), "disk-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }() // or it goes with the results
	path := filepath.Join(dir, "image")
	export := exec.CommandContext(ctx, "/proc/self/exe", "checkpoints", "disk", "export", checkpoint, guest, disk, path,
		"--format", "raw", "--progress", "none")
	export.Args[0], export.Env = os.Args[0], append(os.Environ(), e.Env...)
	if said, err := export.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%w: %s", err, bytes.TrimSpace(said))
	}
	return os.OpenFile(path, os.O_RDWR, 0)
}
