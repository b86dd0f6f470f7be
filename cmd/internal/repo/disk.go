package repo

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/checkpointid"
	"fermata/cmd/internal/saveddisk"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/typed"
	"fermata/vmm/diskfile"
	"fermata/vmm/nbd"
	"fermata/vmm/qmp"
)

func newCheckpointsDiskCommand(o *operator) *cobra.Command {
	return verb.Group("disk", "Read the disks in a checkpoint", newDiskExportCommand(o), newDiskServeCommand(o))
}

// openDisk opens the disk that args name by checkpoint, guest and disk.
func (f *repositoryFlags) openDisk(ctx context.Context, r *repository.Repository, m *meter, args []string) (*saveddisk.Disk, view.SavedDisk, error) {
	doc := view.SavedDisk{Checkpoint: args[0], Guest: args[1], Disk: args[2]}
	id, err := checkpointid.Parse(doc.Checkpoint)
	if err != nil {
		return nil, doc, err
	}
	man, err := r.Manifest(ctx, id.Cluster, id.Epoch)
	if err != nil {
		return nil, doc, err
	}
	d, err := saveddisk.Open(ctx, r, man, saveddisk.Options{Guest: doc.Guest, Disk: doc.Disk, Bases: f.bases, Progress: m.bytes("check base image")})
	if err == nil {
		doc.SizeBytes = d.Size()
	}
	return d, doc, err
}

// unlessDeleted is Repository.UnlessDeleted for a checkpoint as the user has named it.
func unlessDeleted(r *repository.Repository, checkpoint string, err error) error {
	id, _ := checkpointid.Parse(checkpoint) // or nothing has been read
	return r.UnlessDeleted(manifest.Round{Cluster: id.Cluster, Epoch: id.Epoch}, err)
}

// diskExport holds the flags of "checkpoints disk export".
type diskExport struct {
	repositoryFlags
	format    diskfile.Format
	overwrite bool
}

func newDiskExportCommand(o *operator) *cobra.Command {
	var f diskExport
	c := &cobra.Command{
		Use:   "export ID GUEST DISK [FILE]",
		Short: "Write a disk of a checkpoint to an image file",
		Long: `Write a disk to an image file, as its guest saw it at the checkpoint. FILE is
ID-GUEST-DISK.FORMAT by default. It appears when it is complete and durable.

Without --format, the image has the format that the disk had. If the disk of an
adopted guest had a backing file, the image uses that file again and holds only
the differences. All other images need no other file.

--overwrite replaces an existing file and keeps its owner and mode, or writes to
a block device in place. It refuses a file that a QEMU has locked. Make sure
that nobody deletes the checkpoint while a block device is being overwritten.`,
		Example: `  fermata checkpoints disk export sim@7 g1 root -f qcow2
  fermata checkpoints disk export sim@7 g1 root /srv/g1.qcow2 --overwrite`,
		Args: verb.Names("ID", "GUEST", "DISK", "[FILE]"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := f.format.Check(); f.format != "" && err != nil {
				return app.Usage(err)
			}
			var doc view.DiskExport
			err := o.onRepository(c.Context(), &f.repositoryFlags, "export disk "+args[2], "the export is abandoned; a file stays as it was, but a block device may be partly overwritten",
				func(ctx context.Context, r *repository.Repository, m *meter) (err error) {
					doc, err = f.run(ctx, r, m, args)
					return err
				})
			if err != nil {
				return err
			}
			return o.Print(doc)
		},
	}
	f.add(c)
	f.addBases(c)
	c.Flags().StringVarP((*string)(&f.format), "format", "f", "", "raw or qcow2 (default: as the disk was)")
	verb.Complete(c, "format", []string{string(diskfile.Raw), string(diskfile.QCOW2)})
	c.Flags().BoolVar(&f.overwrite, "overwrite", false, "replace FILE if it exists")
	return o.Follows(c)
}

func (f *diskExport) run(ctx context.Context, r *repository.Repository, m *meter, args []string) (doc view.DiskExport, err error) {
	defer func() { err = unlessDeleted(r, args[0], err) }()
	d, saved, err := f.openDisk(ctx, r, m, args)
	if err != nil {
		return doc, err
	}
	defer d.Close()
	backing := ""
	if len(f.bases) > 0 {
		backing = f.bases[0]
	}
	e, err := d.Export(ctx, f.format, backing)
	if err != nil {
		return doc, err
	}
	doc = view.DiskExport{SavedDisk: saved, Format: string(e.Format), Backing: e.Backing, File: strings.Join(args, "-") + "." + string(e.Format)}
	if len(args) > 3 {
		doc.File = args[3]
	}
	write := func(file *os.File) error { return e.ToFile(ctx, file, m.bytes) }
	info, err := os.Stat(doc.File)
	switch {
	case err != nil:
		return doc, writeWholeFile(doc.File, write)
	case d.Needs(info):
		return doc, fault.New(fault.Invalid, "%s is a base image of this disk; choose another file", doc.File)
	case !info.Mode().IsRegular() && info.Mode().Type() != fs.ModeDevice:
		return doc, fault.New(fault.Invalid, "%s is neither a file nor a block device", doc.File)
	case !f.overwrite:
		return doc, fault.WithHint(fault.New(fault.Exists, "%s exists already", doc.File), "choose another name, or replace it with --overwrite")
	}
	old, err := diskfile.Claim(doc.File)
	if errors.Is(err, diskfile.ErrInUse) {
		return doc, fault.WithHint(fault.Wrap(fault.Busy, err, ""), "end its user first, also a QEMU that waits for a restart")
	}
	if err != nil {
		return doc, fault.Wrap(fault.Invalid, err, "")
	}
	defer old.Close()
	if info.Mode().IsRegular() {
		return doc, replaceWhole(old, write)
	}
	return doc, e.ToDevice(ctx, old, m.bytes)
}

func newDiskServeCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	var socket string
	c := &cobra.Command{
		Use:   "serve ID GUEST DISK",
		Short: "Serve a disk of a checkpoint read-only over NBD",
		Long: `Serve a disk read-only over NBD, as its guest saw it at the checkpoint. Tools
such as qemu-img, qemu-nbd and guestfish can then take single files out of it.

The command listens on a unix socket that only you can use, prints its address,
and runs until you interrupt it. It reads only the parts that clients ask for.
Reads may fail if somebody deletes the checkpoint meanwhile.`,
		Example: "  fermata checkpoints disk serve sim@7 g1 root --socket /run/g1-root.sock",
		Args:    verb.Names("ID", "GUEST", "DISK"),
		RunE: func(c *cobra.Command, args []string) error {
			var d *saveddisk.Disk
			var doc view.SavedDisk
			var export nbd.Export
			do := "serve disk " + args[2]
			err := o.onRepository(c.Context(), &f, do, "the disk is no longer served", func(ctx context.Context, r *repository.Repository, m *meter) (err error) {
				d, doc, export, err = f.openExport(ctx, r, m, args)
				return err
			})
			if err != nil {
				return err
			}
			defer d.Close()
			return verb.Attempt(do, o.serveDisk(c.Context(), export, doc, socket))
		},
	}
	f.add(c)
	f.addBases(c)
	c.Flags().StringVar(&socket, "socket", "", "`path` of the socket (default: a temporary one)")
	return o.Follows(c)
}

// openExport is like openDisk, and also describes the disk for an NBD server.
func (f *repositoryFlags) openExport(
	ctx context.Context, r *repository.Repository, m *meter, args []string,
) (d *saveddisk.Disk, doc view.SavedDisk, export nbd.Export, err error) {
	defer func() { err = unlessDeleted(r, args[0], err) }()
	if d, doc, err = f.openDisk(ctx, r, m, args); err != nil {
		return nil, doc, export, err
	}
	data, err := d.Data(ctx)
	if err != nil {
		return nil, doc, export, errors.Join(err, d.Close())
	}
	return d, doc, nbd.Export{Name: doc.Disk, Size: d.Size(), Reader: servedDisk{d, r, args[0]}, Data: &data}, nil
}

// servedDisk reads a disk whose checkpoint somebody may delete meanwhile.
type servedDisk struct {
	disk       *saveddisk.Disk
	repository *repository.Repository
	checkpoint string
}

func (s servedDisk) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	n, err := s.disk.ReadAt(ctx, p, off)
	return n, unlessDeleted(s.repository, s.checkpoint, err)
}

// serveDisk serves an export until ctx ends, and then removes its socket.
func (o *operator) serveDisk(ctx context.Context, export nbd.Export, doc view.SavedDisk, socket string) (err error) {
	if socket == "" {
		dir, err := os.MkdirTemp("", "fermata-disk-")
		if err != nil {
			return err
		}
		defer os.Remove(dir)
		socket = filepath.Join(dir, "nbd")
	}
	if socket, err = typed.Abs(socket); err != nil {
		return err
	}
	if err := checkAbsent(socket); err != nil {
		return err
	}
	l, err := qmp.Listen(socket)
	if err != nil {
		return fault.Wrap(fault.Invalid, err, "")
	}
	defer os.Remove(socket)
	if err := o.Print(view.OfDiskServer(doc, socket)); err != nil {
		return errors.Join(err, l.Close())
	}
	server := &nbd.Server{Exports: []nbd.Export{export}, Report: func(err error) { o.Env.Notice("%s", text.Shown(text.OneLine(err))) }}
	return server.Serve(ctx, l)
}
