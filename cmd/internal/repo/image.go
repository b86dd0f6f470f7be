package repo

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/imageio/baseimage"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
	"fermata/vmm/diskfile"
	"fermata/vmm/filetype"
	"fermata/vmm/qcow2"
)

// ImageCommand returns the command "image" with its subcommands.
func ImageCommand(op *verb.Operator, take Checkpointer) *cobra.Command {
	o := &operator{op}
	return verb.Group("image", "Keep base images of disks in the repository",
		newImageAddCommand(o),
		newImageSaveCommand(o, take),
		newImageListCommand(o),
		newImageShowCommand(o),
		newImageVerifyCommand(o),
		newImageRemoveCommand(o),
		newImageExportCommand(o),
	)
}

// imageFault adds the class and a hint to an error about a base image or its file.
func imageFault(err error) error {
	switch {
	case errors.Is(err, repository.ErrNotFound):
		return fault.WithHint(err, "fermata image list shows all images")
	case errors.Is(err, baseimage.ErrExists):
		return fault.WithHint(err, "choose another name, or remove that image first")
	case errors.Is(err, baseimage.ErrUnfinished):
		return fault.WithHint(err, "if fermata image add was interrupted, run it again")
	case errors.Is(err, filetype.ErrForeign):
		return fault.WithHint(fault.Wrap(fault.Invalid, err, ""), "to store it as it is, give --format raw --force")
	case errors.Is(err, filetype.ErrTruncated):
		return fault.WithHint(fault.Wrap(fault.Corrupt, err, ""), "to store it as it is, give --force")
	case errors.Is(err, diskfile.ErrAmbiguous):
		return fault.WithHint(fault.Wrap(fault.Invalid, err, ""), "if you know the format, give --format raw or --format qcow2")
	case errors.Is(err, diskfile.ErrInUse):
		return fault.Wrap(fault.Busy, err, "")
	case errors.Is(err, qcow2.ErrDamaged):
		return fault.WithHint(fault.Wrap(fault.Corrupt, err, ""), "copy the file again, or examine it with qemu-img check")
	default:
		return err
	}
}

// onImage is like onRepository, for work on one base image. do is the verb of the operation.
func (o *operator) onImage(ctx context.Context, f *repositoryFlags, do, name, interrupted string, work func(*repository.Repository, *baseimage.Image, *meter) error) error {
	return o.onRepository(ctx, f, do+" image "+name, interrupted, func(ctx context.Context, r *repository.Repository, m *meter) error {
		img, err := baseimage.Find(ctx, r, name)
		if err != nil {
			return imageFault(err)
		}
		return work(r, img, m)
	})
}

// addFormatFlag adds the flag --format for a disk image.
func addFormatFlag(c *cobra.Command, format *diskfile.Format, usage string) {
	c.Flags().StringVar((*string)(format), "format", string(*format), usage)
	verb.Complete(c, "format", []string{string(diskfile.Raw), string(diskfile.QCOW2)})
}

func newImageAddCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	var format diskfile.Format
	var force bool
	c := &cobra.Command{
		Use:   "add NAME FILE",
		Short: "Store a disk image in the repository",
		Long: `Store a disk image in the repository. Specifications can then use it as the base
of a disk, with "image: NAME". FILE is a raw image, a block device, or a qcow2
image. It is not needed afterwards, and neither are its backing files.

The command refuses a truncated file, and one that seems to be something else,
such as a VMDK image, an archive or an error page.

Zeros take no space, and data that the repository has is not stored again. If
the command is interrupted, run it again, or use "fermata image remove".

Backing files are read only with --format qcow2. Give that only for an image
that you trust, because it can name any file of this machine. A guest can write
a qcow2 header to its raw disk.`,
		Example: "  fermata image add debian debian-12-generic-amd64.qcow2",
		Args:    verb.Names("NAME", "FILE"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := o.provideLab(c.Context(), &f); err != nil {
				return err
			}
			return o.onRepository(c.Context(), &f, "add image "+args[0], "the image stays unfinished; add it again, or remove it", func(ctx context.Context, r *repository.Repository, m *meter) error {
				img, err := addImage(ctx, r, args[0], args[1], format, force, m.bytes("add"))
				if err != nil {
					return imageFault(err)
				}
				return o.Print(view.OfImage(img))
			})
		},
	}
	f.add(c)
	addFormatFlag(c, &format, "file `format`: raw or qcow2")
	c.Flags().BoolVar(&force, "force", false, "store it whatever it seems to be")
	return o.Follows(c)
}

func addImage(ctx context.Context, r *repository.Repository, name, path string, format diskfile.Format, force bool, progress func(done, total int64)) (*baseimage.Image, error) {
	path, err := typed.Abs(path)
	if err != nil {
		return nil, err
	}
	disk, err := diskfile.Open(path, format)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fault.Wrap(fault.NotFound, err, "")
	}
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	defer disk.Close() // opened for reading: nothing can be lost
	if !force {
		if err := disk.Check(ctx, false); err != nil {
			return nil, err
		}
	}
	if disk.Size() == 0 || disk.Size() > object.MaxImageBytes {
		return nil, fault.New(fault.Invalid, "%s holds a disk of %d bytes, want 512 bytes to %d TiB", path, disk.Size(), object.MaxImageBytes>>40)
	}
	data, err := disk.Data(ctx)
	if err != nil {
		return nil, err
	}
	return baseimage.Add(ctx, r, name, repository.SectionOf(disk, 0, disk.Size(), data), baseimage.AddOptions{
		Origin:   baseimage.Origin{Path: path, Format: string(disk.Layers[0].Format)},
		Progress: func(done int64) { progress(done, disk.Size()) },
		Check:    disk.Unchanged,
	})
}

func newImageListCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	c := &cobra.Command{
		Use:   "list",
		Short: "List the base images",
		Long: `List the base images. DATA is the part of an image that is not zero. Images with
the same CONTENT are equal. An image is unfinished while "fermata image add"
runs, or if that command was interrupted.`,
		Example: "  fermata image list",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return o.onRepository(c.Context(), &f, "list images", "the command ends", func(ctx context.Context, r *repository.Repository, _ *meter) error {
				entries, err := baseimage.List(ctx, r)
				if err != nil {
					return err
				}
				return o.Print(view.OfImages(entries))
			})
		},
	}
	f.add(c)
	return o.Reads(c)
}

func newImageShowCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	c := &cobra.Command{
		Use:     "show NAME",
		Short:   "Show a base image and the checkpoints that contain it",
		Example: "  fermata image show debian",
		Args:    verb.Names("NAME"),
		RunE: func(c *cobra.Command, args []string) error {
			return o.onImage(c.Context(), &f, "show", args[0], "the command ends", func(r *repository.Repository, img *baseimage.Image, _ *meter) error {
				users, err := baseimage.Users(c.Context(), r, img.Ref)
				if err != nil {
					return err
				}
				return o.Print(view.OfImageUse(img, users))
			})
		},
	}
	f.add(c)
	return o.Reads(c)
}

func newImageVerifyCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	c := &cobra.Command{
		Use:   "verify NAME",
		Short: "Read and verify all data of a base image",
		Long: `Read and verify all data of a base image. If data is damaged, the exit status is
10 (corrupt), and the damage is recorded for the checkpoints that it affects.`,
		Example: "  fermata image verify debian",
		Args:    verb.Names("NAME"),
		RunE: func(c *cobra.Command, args []string) error {
			return o.onImage(c.Context(), &f, "verify", args[0], "the verification is abandoned", func(r *repository.Repository, img *baseimage.Image, m *meter) error {
				report, err := scrub.Verify(c.Context(), r, img.Manifest, scrub.VerifyOptions{Progress: m.bytes("verify")})
				if err != nil {
					return err
				}
				doc := view.OfImageVerification(img.Name, report)
				if err := o.Print(doc); err != nil || doc.Intact {
					return err
				}
				return fault.WithHint(view.DamageError(doc.Damage),
					"add the original file under another name, then run fermata repo repair")
			})
		},
	}
	f.add(c)
	return o.Follows(c)
}

func newImageRemoveCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	c := &cobra.Command{
		Use:   "remove NAME",
		Short: "Remove a base image",
		Long: `Remove a base image, and free the space that nothing else needs. Clusters that
name the image cannot be started afterwards. They keep running, and they can be
restarted, because their checkpoints contain the image.`,
		Example: "  fermata image remove debian",
		Args:    verb.Names("NAME"),
		RunE: func(c *cobra.Command, args []string) error {
			return o.onRepository(c.Context(), &f, "remove image "+args[0], "the image may have been removed already", func(ctx context.Context, r *repository.Repository, _ *meter) error {
				freed, err := baseimage.Remove(ctx, r, args[0])
				if err != nil {
					return imageFault(err)
				}
				o.keepReserve(ctx, r)
				return o.Print(view.ImageRemoval{Name: args[0], FreedBytes: freed})
			})
		},
	}
	f.add(c)
	return o.Confirms(o.Reads(c), func(args []string) string { return "this permanently removes image " + args[0] })
}

func newImageExportCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	format := diskfile.QCOW2
	c := &cobra.Command{
		Use:   "export NAME FILE",
		Short: "Write a base image to a file",
		Long: `Write a base image to a new file, which has no backing file and is not
encrypted. Zeros take no space in it. The command writes to FILE.part, and
renames it to FILE when it is complete and durable.`,
		Example: "  fermata image export debian debian.raw --format raw",
		Args:    verb.Names("NAME", "FILE"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := format.Check(); err != nil {
				return app.Usage(err)
			}
			if named := filepath.Ext(args[1]); named == ".raw" && !c.Flags().Changed("format") {
				return app.Usagef("%s looks like the name of a raw image, but the default is qcow2; give --format", args[1])
			}
			return o.onImage(c.Context(), &f, "export", args[0], "the export is abandoned, and no file is left behind", func(r *repository.Repository, img *baseimage.Image, m *meter) error {
				return writeWholeFile(args[1], func(file *os.File) error { return exportImage(c.Context(), r, img, file, format, m.bytes("export")) })
			})
		},
	}
	f.add(c)
	addFormatFlag(c, &format, "file `format`: raw or qcow2")
	o.ShowsProgress(c)
	return c
}

func exportImage(ctx context.Context, r *repository.Repository, img *baseimage.Image, file *os.File, format diskfile.Format, progress func(done, total int64)) (err error) {
	defer func() { err = r.UnlessDeleted(img.Manifest.Round(), err) }()
	rd, err := r.NewReader(ctx, img.Manifest.Packs)
	if err != nil {
		return err
	}
	disk, err := rd.Open(ctx, img.Ref)
	if err != nil {
		return err
	}
	data, err := disk.Data(ctx)
	if err != nil {
		return err
	}
	to, err := diskfile.Create(file, format, disk.Size(), data)
	if err != nil {
		return err
	}
	return rd.ReadImage(ctx, img.Ref, to, repository.ReadOptions{Progress: func(done int64) { progress(done, disk.Size()) }})
}
