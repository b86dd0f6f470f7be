package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/wait"
)

// images describes the RAM images to store. They are the files dir/G/*.ram for each generation G,
// from 1.
type images struct {
	dir   string
	names []string // file names, the same for all generations
	bytes int64    // size of one generation
	data  int64    // bytes of the first generation in pages that are not all zeros

	stored string // directory that a tool creates for what it stores
}

func (in images) generation(g int) string { return filepath.Join(in.dir, fmt.Sprint(g)) }

const clusterName = "store"

// systemMiB is the memory that a guest needs besides its ballast.
const systemMiB = 144

// takeImages boots guests, takes a checkpoint for each generation, and writes the guests' RAM to
// files.
func takeImages(ctx context.Context, o options, dir string, note func(string, ...any)) (in images, err error) {
	in.dir = dir
	note("booting %d guests of %d MiB", o.guests, o.memoryMiB)
	lab, err := labrun.NewScratch(ctx, o.scratch, name, 1)
	if err != nil {
		return in, err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	app := guests.Cluster{Count: o.guests, Work: guests.RunDirty, Tick: time.Minute, Writer: guests.Writer{
		MiB: 8, Rate: 2, BallastMiB: max(0, o.memoryMiB-systemMiB) * 95 / 100, Every: 100 * time.Millisecond,
	}}
	err = lab.BringGuests(ctx, clusterName, o.guestDir, o.memoryMiB, app, func(console []byte) (working bool) {
		labrun.Each(console, func(l guests.Line) {
			_, reports := l.Body.(guests.Dirty)
			working = working || reports
		})
		return working
	})
	if err != nil {
		return in, err
	}
	repo, err := repository.Open(ctx, repository.Config{Dir: filepath.Join(lab.Dir, "repository")})
	if err != nil {
		return in, err
	}
	for g := 1; g <= generations; g++ {
		if err := wait.For(ctx, o.work); err != nil {
			return in, err
		}
		taken, err := lab.Checkpoint(ctx, &api.CheckpointRequest{Cluster: clusterName})
		if err != nil {
			return in, err
		}
		m, err := repo.Manifest(ctx, clusterName, taken.GetEpoch())
		if err != nil {
			return in, err
		}
		if err := in.write(ctx, repo, m, g); err != nil {
			return in, err
		}
		note("generation %d", g)
	}
	return in, nil
}

// write writes the files of generation g from the checkpoint m.
func (in *images) write(ctx context.Context, repo *repository.Repository, m *manifest.Manifest, g int) error {
	if err := os.MkdirAll(in.generation(g), 0o700); err != nil {
		return err
	}
	rd, err := repo.NewReader(ctx, m.Packs)
	if err != nil {
		return err
	}
	in.names, in.bytes = nil, 0
	for _, guest := range m.Guests {
		for _, o := range guest.Objects {
			if o.Kind != manifest.KindMemory || o.SizeBytes < object.LeafBytes { // skip ROMs
				continue
			}
			file := guest.Name + "-" + filepath.Base(o.Name) + ".ram"
			if err := restoreTo(ctx, rd, o.Ref(), filepath.Join(in.generation(g), file)); err != nil {
				return err
			}
			in.names = append(in.names, file)
			in.bytes += int64(o.SizeBytes)
		}
	}
	if g > 1 {
		return nil
	}
	for _, file := range in.names {
		n, err := dataIn(filepath.Join(in.generation(1), file))
		if err != nil {
			return err
		}
		in.data += n
	}
	return nil
}

// dataIn returns the number of bytes in pages that are not all zeros. It does not map the file,
// because this memory would then count for the peak of each program that this process starts.
func dataIn(path string) (n int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close() // opened for reading
	page := make([]byte, object.PageBytes)
	for {
		switch _, err := io.ReadFull(f, page); {
		case errors.Is(err, io.EOF):
			return n, nil
		case err != nil:
			return 0, err
		case !zero(page):
			n += object.PageBytes
		}
	}
}

// restoreTo writes an image to a new file, with holes for pages of zeros.
func restoreTo(ctx context.Context, rd *repository.Reader, ref repository.Ref, path string) (err error) {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := f.Truncate(ref.Size); err != nil {
		return err
	}
	return rd.ReadImage(ctx, ref, f, repository.ReadOptions{Once: true})
}
