package repo

import (
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/saveddisk"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/imageio/baseimage"
	"fermata/imageio/repository"
)

// Checkpointer takes a checkpoint of a cluster for the disks of one guest, and returns its ID.
type Checkpointer func(ctx context.Context, op *verb.Operator, cluster, guest, disk string) (id string, err error)

// imageSave holds the flags and arguments of "image save".
type imageSave struct {
	repositoryFlags
	name, checkpoint, guest, disk string
}

func newImageSaveCommand(o *operator, take Checkpointer) *cobra.Command {
	var s imageSave
	c := &cobra.Command{
		Use:   "save NAME CLUSTER[@EPOCH]/GUEST",
		Short: "Turn the disk of a guest into a base image",
		Long: `Store the disk of a guest as a base image, from which other clusters can boot.

Without an epoch, the command runs sync in the guest and takes a checkpoint,
which stays. The guests keep running. With an epoch, it reads that checkpoint,
and the disk is as it would be after a loss of power.

The image has all files of the guest, also the keys of its cluster.`,
		Example: "  fermata image save solver sim/g1\n  fermata image save data sim@7/g1 --disk scratch",
		Args:    verb.Names("NAME", "GUEST"),
		RunE: func(c *cobra.Command, args []string) error {
			s.name = args[0]
			if s.checkpoint, s.guest, _ = strings.Cut(args[1], "/"); s.checkpoint == "" || s.guest == "" {
				return app.Usagef("%q: want CLUSTER/GUEST or CLUSTER@EPOCH/GUEST", args[1])
			}
			ctx, do := c.Context(), "save image "+s.name
			if !strings.Contains(s.checkpoint, "@") {
				err := o.onRepository(ctx, &s.repositoryFlags, do, "the command ends", s.checkName)
				if err != nil {
					return err
				}
				if s.checkpoint, err = take(ctx, o.Operator, s.checkpoint, s.guest, s.disk); err != nil {
					return verb.Attempt(do, err)
				}
			}
			var img *baseimage.Image
			err := o.onRepository(ctx, &s.repositoryFlags, do, "the image stays unfinished; save it again, or remove it",
				func(ctx context.Context, r *repository.Repository, m *meter) (err error) {
					img, err = s.save(ctx, r, m)
					return err
				})
			if err != nil {
				return err
			}
			return o.Print(view.OfImage(img))
		},
	}
	s.add(c)
	s.addBases(c)
	c.Flags().StringVar(&s.disk, "disk", "", "`name` of the disk (default: the first)")
	return o.Follows(c)
}

// checkName refuses a name before a checkpoint is taken in vain.
func (s *imageSave) checkName(ctx context.Context, r *repository.Repository, _ *meter) error {
	_, err := baseimage.NextRound(ctx, r, s.name)
	return imageFault(err)
}

func (s *imageSave) save(ctx context.Context, r *repository.Repository, m *meter) (_ *baseimage.Image, err error) {
	defer func() { err = unlessDeleted(r, s.checkpoint, err) }()
	d, _, err := s.openDisk(ctx, r, m, []string{s.checkpoint, s.guest, s.disk})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	data, err := d.Data(ctx)
	if err != nil {
		return nil, err
	}
	progress := m.bytes("save")
	img, err := baseimage.Add(ctx, r, s.name, repository.SectionOf(diskReader{ctx, d}, 0, d.Size(), data),
		baseimage.AddOptions{
			Origin:   baseimage.Origin{Path: s.checkpoint + "/" + s.guest, Format: "checkpoint"},
			Progress: func(done int64) { progress(done, d.Size()) },
		})
	return img, imageFault(err)
}

// diskReader reads a disk during one call.
type diskReader struct {
	ctx  context.Context
	disk *saveddisk.Disk
}

// ReadAt implements io.ReaderAt.
func (d diskReader) ReadAt(p []byte, off int64) (int, error) { return d.disk.ReadAt(d.ctx, p, off) }
