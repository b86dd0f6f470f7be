package repo

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/checkpointid"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/imageio/basefile"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/internal/provenance"
	"fermata/protocol/fault"
)

// maxBootBytes bounds a kernel or a RAM disk that is read into memory.
const maxBootBytes = 1 << 30

// Saved reads from checkpoints what the cache of containers has lost.
type Saved struct {
	o     *operator
	flags repositoryFlags
}

// NewSaved opens nothing yet.
func NewSaved(o *verb.Operator) *Saved { return &Saved{o: &operator{o}} }

// AddFlags adds those that say where the repository and its key are.
func (s *Saved) AddFlags(c *cobra.Command) {
	s.flags.add(c)
	c.Flags().Lookup("compression").Hidden = true // nothing is written
}

// Named reports whether a flag names the repository.
func (s *Saved) Named() bool { return s.flags.dir != "" }

// Spec returns the specification in a checkpoint.
func (s *Saved) Spec(ctx context.Context, id checkpointid.ID) ([]byte, error) {
	r, err := s.flags.open(ctx, s.o)
	if err != nil {
		return nil, err
	}
	m, err := r.Manifest(ctx, id.Cluster, id.Epoch)
	if err != nil {
		return nil, err
	}
	return m.Spec, nil
}

// BootFiles returns those of a guest in a checkpoint.
func (s *Saved) BootFiles(ctx context.Context, id checkpointid.ID, guest string) (kernel, initrd []byte, err error) {
	r, err := s.flags.open(ctx, s.o)
	if err != nil {
		return nil, nil, err
	}
	err = readGuest(ctx, r, id, guest, func(g savedGuest) (err error) {
		if kernel, err = g.bootBytes(ctx, "kernel"); err == nil {
			initrd, err = g.bootBytes(ctx, "initrd")
		}
		return err
	})
	return kernel, initrd, err
}

// BoundFiles writes the disk with those of a guest in a checkpoint to an empty file.
func (s *Saved) BoundFiles(ctx context.Context, id checkpointid.ID, guest string, to *os.File) error {
	r, err := s.flags.open(ctx, s.o)
	if err != nil {
		return err
	}
	return readGuest(ctx, r, id, guest, func(g savedGuest) error {
		ref, err := g.bootFile(provenance.BindsDisk)
		if err != nil {
			return err
		}
		if err := to.Truncate(ref.Size); err != nil {
			return err
		}
		return g.reader.ReadImage(ctx, ref, to, repository.ReadOptions{Once: true})
	})
}

// savedGuest is a guest in a checkpoint.
type savedGuest struct {
	manifest.Guest
	id     checkpointid.ID
	reader *repository.Reader
}

// readGuest calls read with a guest of a checkpoint, which somebody may delete meanwhile.
func readGuest(
	ctx context.Context, r *repository.Repository, id checkpointid.ID, name string, read func(savedGuest) error,
) error {
	m, err := r.Manifest(ctx, id.Cluster, id.Epoch)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(m.Guests, func(g manifest.Guest) bool { return g.Name == name })
	if i < 0 {
		return fault.New(fault.NotFound, "%s has no guest %s", id, name)
	}
	reader, err := r.NewReader(ctx, m.Packs)
	if err == nil {
		err = read(savedGuest{m.Guests[i], id, reader})
	}
	return r.UnlessDeleted(m.Round(), err)
}

func (g savedGuest) bootFile(name string) (repository.Ref, error) {
	o, has := g.Object(manifest.KindBootFile, name)
	if !has {
		return repository.Ref{}, fault.New(fault.NotFound, "%s has no %s of guest %s", g.id, name, g.Name)
	}
	return o.Ref(), nil
}

func (g savedGuest) bootBytes(ctx context.Context, name string) ([]byte, error) {
	ref, err := g.bootFile(name)
	if err != nil {
		return nil, err
	}
	return g.reader.ReadBytes(ctx, ref, maxBootBytes)
}

// explainPurge names the remedy if a checkpoint could not be read because of the image of a container.
func (f *repositoryFlags) explainPurge(err error, m *manifest.Manifest) error {
	s, unread := spec.Stored(m.Cluster, m.Spec)
	if !errors.Is(err, basefile.ErrUnusable) || unread != nil {
		return err
	}
	args := []string{checkpointid.ID{Cluster: m.Cluster, Epoch: m.Epoch}.String()}
	if f.dir != "" {
		args = append(args, "--repository", f.dir)
	}
	for _, g := range s.Guests {
		if len(g.Disks) == 0 || g.CloudInit == nil {
			continue
		}
		image := g.Disks[0].Path
		if last := g.Disks[len(g.Disks)-1]; last.Name == spec.BindsDisk && provenance.IsCached(last.Path) &&
			strings.Contains(err.Error(), last.Path) && !store.IsJobCluster(m.Cluster) {
			image = last.Path // it has the same remedy
		}
		if !provenance.IsCached(image) || !strings.Contains(err.Error(), image) {
			continue
		}
		if _, absent := os.Stat(image); errors.Is(absent, fs.ErrNotExist) { // err has only the words for that
			err = fmt.Errorf("%w: %w", err, fs.ErrNotExist)
		}
		guest := provenance.Guest{Image: image, UserData: g.CloudInit.UserData, InJob: store.IsJobCluster(m.Cluster)}
		return guest.Explain(err, args...)
	}
	return err
}
