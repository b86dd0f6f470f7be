package repo

import (
	"context"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/checkpointid"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/saveddisk"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/imageio/basefile"
	"fermata/imageio/repository"
	"fermata/imageio/transfer"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// CheckpointCommands returns the subcommands of "fermata checkpoints" that access the repository
// directly.
func CheckpointCommands(op *verb.Operator) []*cobra.Command {
	o := &operator{op}
	return []*cobra.Command{
		newCheckpointsDiffCommand(o),
		newCheckpointsDiskCommand(o),
		newCheckpointsExportCommand(o),
		newCheckpointsImportCommand(o),
	}
}

func newCheckpointsExportCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	var file string
	var forKey config.Key
	var withBases bool
	var opt transfer.ExportOptions
	c := &cobra.Command{
		Use:   "export ID -f FILE",
		Short: "Export a checkpoint to one self-contained file",
		Long: `Export a checkpoint to one file. With -f -, write it to standard output. The
export contains all guest memory, devices and disks. Of the disks' base images,
it contains those that are in the repository. It reads the others (see --base)
only for the pages to which the checkpoint refers, and a restart needs them.

With --with-bases, the export also carries those files and their backing files,
each once and without its holes. If one is missing or has changed, the export
fails. With -f -, the command reads each file twice, because it verifies the
file before it sends any of it.

The command writes to FILE.part and renames it to FILE when the export is
complete and durable. If an export was killed, run it again: it replaces the
FILE.part that was left behind.

An export from an encrypted repository is encrypted with the repository's key,
or with the key that you give with --for-key-file or --for-key-command. That
includes the base images that it carries.`,
		Example: `  fermata checkpoints export demo@7 -f demo-7.fermata
  fermata checkpoints export demo@7 -f - |
    ssh archive fermata checkpoints import -f -
  fermata checkpoints export demo@7 -f demo-7.fermata --with-bases`,
		Args: verb.CheckpointID,
		RunE: func(c *cobra.Command, args []string) error {
			id, err := checkpointid.Parse(args[0])
			if err != nil {
				return err
			}
			if opt.Key, err = forKey.Load(c.Context()); err != nil {
				return err
			}
			return o.onRepository(c.Context(), &f, "export checkpoint "+args[0], "the export is abandoned, and no file is left behind", func(ctx context.Context, r *repository.Repository, m *meter) error {
				opt.Progress = m.bytes("export")
				man, err := r.Manifest(ctx, id.Cluster, id.Epoch)
				if err == nil && withBases {
					err = o.checkIdentified(man)
					carryBases(&opt, m, file == "-")
				}
				if err != nil {
					return err
				}
				export := func(w io.Writer) error { return transfer.Export(ctx, r, id.Cluster, id.Epoch, w, opt) }
				if file == "-" {
					err = export(o.Env.Stdout)
				} else {
					err = writeWhole(file, export)
				}
				if err == nil && !withBases {
					o.noteLeftOut(man)
				}
				return f.explainPurge(err, man)
			})
		},
	}
	f.add(c)
	f.addBases(c)
	c.Flags().StringVarP(&file, "file", "f", "", "`file` to write, or - for standard output")
	c.Flags().BoolVar(&withBases, "with-bases", false, "include base images outside the repository")
	addKeyFlags(c, &forKey, "for-", "the key to encrypt with")
	c.Flags().BoolVar(&opt.Plain, "plain", false, "do not encrypt the export")
	c.MarkFlagsMutuallyExclusive("for-key-file", "plain")
	c.MarkFlagsMutuallyExclusive("for-key-command", "plain")
	verb.Require(c, "file")
	o.ShowsProgress(c)
	return c
}

func newCheckpointsImportCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	var file string
	var fromKey config.Key
	var dir baseDir
	var skipBases bool
	c := &cobra.Command{
		Use:   "import -f FILE",
		Short: "Import a checkpoint from an export file",
		Long: `Import a checkpoint from an export file or, with -f -, from standard input. The
checkpoint keeps its ID. Fermata verifies all data and rejects incomplete files.

If the repository has the checkpoint, the command verifies it there. One that is
damaged or has been deleted is stored again in full.

An export that was made with --with-bases needs --bases or --skip-bases. With
--bases DIR, the command writes the base images to DIR before it adds the
checkpoint. Each file is named after its SHA-256, is not encrypted, and only you
can read it. A file that is there already is verified, and never replaced. The
nodes find the files at a restart if DIR is listed in their allowed_paths.

An encrypted file is decrypted with the repository's key, or with the key that
you give with --from-key-file or --from-key-command.`,
		Example: `  fermata checkpoints import -f demo-7.fermata --repository /shared/fermata
  fermata checkpoints import -f demo-7.fermata --bases /shared/bases`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			key, err := fromKey.Load(c.Context())
			if err == nil && dir.path != "" {
				dir.path, err = filepath.Abs(dir.path)
			}
			if err != nil {
				return err
			}
			if err := o.provideLab(c.Context(), &f); err != nil {
				return err
			}
			return o.onRepository(c.Context(), &f, "import checkpoint", "the import is abandoned, and no checkpoint is added", func(ctx context.Context, r *repository.Repository, m *meter) error {
				from := o.Env.Stdin
				if file != "-" {
					in, err := os.Open(file)
					if err != nil {
						return fault.Wrap(fault.NotFound, err, "")
					}
					defer in.Close()
					from = in
				}
				opt := transfer.ImportOptions{Key: key, Progress: func(done int64) {
					m.seldom(&api.Event{Step: "import", Text: render.Bytes(done) + " of pages"}, false)
				}}
				if dir.path != "" || skipBases {
					opt.Bases = &transfer.ImportBases{Progress: m.bytes("import base images")}
				}
				if dir.path != "" {
					dir.verifying = m.bytes("verify a base image that is there")
					opt.Bases.Put = func(f basefile.File, fill func(io.WriterAt) error) error { return dir.put(ctx, f, fill) }
				}
				man, report, err := transfer.Import(ctx, r, from, opt)
				if err != nil {
					return basesHint(err)
				}
				doc := view.RepoCopies{Bases: view.OfImportedBases(dir.path, dir.files)}
				doc.Add(man.Cluster, man.Epoch, report)
				o.noteReplaced(checkpointid.ID{Cluster: man.Cluster, Epoch: man.Epoch}, report)
				return o.Print(doc)
			})
		},
	}
	f.add(c)
	c.Flags().StringVarP(&file, "file", "f", "", "`file` to read, or - for standard input")
	c.Flags().StringVar(&dir.path, "bases", "", "`directory` for the export's base images")
	c.Flags().BoolVar(&skipBases, "skip-bases", false, "do not store the export's base images")
	c.MarkFlagsMutuallyExclusive("bases", "skip-bases")
	addKeyFlags(c, &fromKey, "from-", "the export's key")
	verb.Require(c, "file")
	return o.Follows(c)
}

func newCheckpointsDiffCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	c := &cobra.Command{
		Use:   "diff A B",
		Short: "Show how much changed between two checkpoints",
		Long: `Show how much of the memory, devices and disks of each guest changed between two
checkpoints. The command reads only metadata, unless one checkpoint is so old
that it holds a disk as a qcow2 file.`,
		Example: "  fermata checkpoints diff demo@7 demo@8",
		Args:    verb.Names("A", "B"),
		RunE: func(c *cobra.Command, args []string) error {
			a, err := checkpointid.Parse(args[0])
			if err != nil {
				return err
			}
			b, err := checkpointid.Parse(args[1])
			if err != nil {
				return err
			}
			return o.onRepository(c.Context(), &f, "compare checkpoints", "the comparison is abandoned", func(ctx context.Context, r *repository.Repository, _ *meter) error {
				ma, err := r.Manifest(ctx, a.Cluster, a.Epoch)
				if err != nil {
					return err
				}
				mb, err := r.Manifest(ctx, b.Cluster, b.Epoch)
				if err != nil {
					return err
				}
				diffs, err := saveddisk.Diff(ctx, r, ma, mb)
				if err != nil {
					return r.UnlessDeleted(ma.Round(), r.UnlessDeleted(mb.Round(), err))
				}
				return o.Print(view.OfDiff(a.String(), b.String(), diffs))
			})
		},
	}
	f.add(c)
	return o.Follows(c)
}
