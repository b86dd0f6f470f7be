package repo

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/checkpointid"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/coordinator/store"
	"fermata/imageio/baseimage"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/stats"
	"fermata/imageio/transfer"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Command returns the command "repo" with its subcommands.
func Command(op *verb.Operator) *cobra.Command {
	o := &operator{op}
	return verb.Group("repo", "Create and maintain a repository",
		newRepoCreateCommand(o),
		newRepoStatsCommand(o),
		newRepoCheckCommand(o),
		newRepoRepairCommand(o),
		newRepoPruneCommand(o),
		newRepoRenewCommand(o),
		newRepoCopyCommand(o),
		newRepoKeyCommand(o),
		newRepoReleaseCommand(o),
	)
}

func newRepoReleaseCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	c := &cobra.Command{
		Use:   "release",
		Short: "Release a repository from the installation that owns it",
		Long: `Release a repository from the installation that owns it, so that another one
can take it over. An installation is everything that trusts one certificate
authority.

The first coordinator that starts on a repository claims it for its
installation. Coordinators of other installations then refuse it, because
clusters of the same name would be mixed up.

Stop the coordinators of the old owner first. The installation of the next
coordinator that starts becomes the new owner.`,
		Example: "  fermata repo release --repository /shared/fermata",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return o.onRepository(c.Context(), &f, "release repository", "the repository may have been released already", func(ctx context.Context, r *repository.Repository, _ *meter) error {
				owner, err := r.Disown(ctx)
				if errors.Is(err, repository.ErrNotFound) {
					return fault.New(fault.NotFound, "the repository belongs to no installation")
				}
				if err != nil {
					return err
				}
				return o.Print(view.OfOwner(owner))
			})
		},
	}
	f.add(c)
	return o.Confirms(o.Reads(c), func(_ []string) string {
		return "this releases the repository from the installation that owns it, whose coordinators must have been stopped"
	})
}

func newRepoStatsCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	var purgeAge time.Duration
	c := &cobra.Command{
		Use:   "stats",
		Short: "Show how much data each checkpoint contains",
		Long: `Show how much memory and disk data each checkpoint and each of its guests has.
The columns of the table are:
  RAW       all data, except base images
  DATA      pages that are not zero
  MEMORY    the part of DATA that is memory
  DISKS     the part of DATA that guests have written to disks
  BASE      pages of base images in the repository that are not zero
  DISTINCT  DATA, with equal pages counted once
  NEW       distinct pages that no base image and no earlier checkpoint has
  STORED    bytes that the checkpoint added to the repository

DATA includes kernels, initial RAM disks and the state of devices. The column of
that name in "checkpoints list" has only memory and disks, so it is smaller.

The command reads only metadata, not page data.`,
		Example: "  fermata repo stats --repository /shared/fermata\n  fermata repo stats -o json | jq '.checkpoints[] | {id, new_bytes}'",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return o.onRepository(c.Context(), &f, "read statistics of the repository", "the command ends", func(ctx context.Context, r *repository.Repository, m *meter) error {
				s, err := stats.Of(ctx, r, m.counts("count", "checkpoints"))
				if err != nil {
					return err
				}
				doc := view.OfRepoStats(s)
				doc.PurgeWarning = o.warnOfPurge(ctx, r, purgeAge)
				return o.Print(doc)
			})
		},
	}
	addPurgeAge(c, &purgeAge)
	f.add(c)
	f.addPace(c)
	return o.Follows(c)
}

func newRepoCheckCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	var opt scrub.CheckOptions
	var subset string
	var purgeAge time.Duration
	c := &cobra.Command{
		Use:   "check",
		Short: "Verify all checkpoints and base images",
		Long: `Verify all checkpoints and base images. The command checks that every pack (a
file with data) exists and has an intact header and trailer, and that all
metadata is complete.

With --read-data, it also reads and verifies every byte of every pack. With
--read-data-subset N/M, it reads only the Nth of M parts, so that M nightly runs
cover everything.

If data is damaged, the report lists the affected checkpoints and guests, and
the exit status is 10 (corrupt). Later checkpoints do not reuse damaged data.

--purge-age is the age at which your site deletes files. It defaults to
purge_age of this machine's coordinator.`,
		Example: "  fermata repo check\n  fermata repo check --read-data-subset 3/30",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if subset != "" {
				var rest string
				if n, _ := fmt.Sscanf(subset+" .", "%d/%d %s", &opt.Part, &opt.Parts, &rest); n != 3 || opt.Part < 1 || opt.Part > opt.Parts {
					return app.Usagef("--read-data-subset %q: want N/M with 1 <= N <= M, such as 3/30", subset)
				}
				opt.ReadData = true
			}
			return o.onRepository(c.Context(), &f, "check repository", "the check is abandoned", func(ctx context.Context, r *repository.Repository, m *meter) error {
				opt.Progress = m.counts("check", "checkpoints")
				report, err := scrub.Check(ctx, r, opt)
				if err != nil {
					return err
				}
				doc := view.OfRepoCheck(report)
				doc.PurgeWarning = o.warnOfPurge(ctx, r, purgeAge)
				return o.printCheck(doc, nil)
			})
		},
	}
	addPurgeAge(c, &purgeAge)
	f.add(c)
	f.addPace(c)
	f.addBases(c)
	c.Flags().BoolVar(&opt.ReadData, "read-data", false, "read and verify every byte of every pack")
	c.Flags().StringVar(&subset, "read-data-subset", "", "read and verify part `N/M` of the packs")
	c.MarkFlagsMutuallyExclusive("read-data", "read-data-subset")
	return o.Follows(c)
}

// printCheck prints repair or, if that is nil, check. It returns an error if check found
// damage.
func (o *operator) printCheck(check view.RepoCheck, repair *view.RepoRepair) error {
	var err error
	if repair != nil {
		err = o.Print(*repair)
	} else {
		err = o.Print(check)
	}
	if err == nil && !check.Intact {
		err = view.DamageError(check.Damage)
	}
	if err == nil && check.BaseChanged {
		err = fault.New(fault.Mismatch, "a base image outside the repository has changed")
	}
	return err
}

func newRepoRepairCommand(o *operator) *cobra.Command {
	f := repositoryFlags{rebuilds: true}
	c := &cobra.Command{
		Use:   "repair",
		Short: "Repair what can be repaired and report what is lost",
		Long: `Read the whole repository and replace each damaged or missing pack (a file with
data) if intact copies of its data are elsewhere in the repository.

After damage has been found, new checkpoints store the affected pages again. So
take a checkpoint first: the repair can then use these new copies.

A pack is left as it is if some of its data is found nowhere else, because the
storage that held it may become available again.

If the file fermata-repository is lost, as in a purge, the command first
rebuilds it from the packs. Running daemons then go on by themselves.`,
		Example: "  fermata repo repair",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return o.onRepository(c.Context(), &f, "repair repository", "the repair is abandoned, and packs that it has replaced stay", func(ctx context.Context, r *repository.Repository, m *meter) error {
				report, err := scrub.Repair(ctx, r, m.counts("check", "checkpoints"))
				if err != nil {
					return err
				}
				doc := view.OfRepoRepair(report)
				doc.RecordRebuilt = f.rebuilt
				return o.printCheck(doc.Left, &doc)
			})
		},
	}
	f.add(c)
	f.addPace(c)
	f.addBases(c)
	return o.Follows(c)
}

// minForgetAfter is far longer than a deposed coordinator keeps working. Only a tombstone refuses its late commit.
const minForgetAfter = 24 * time.Hour

func newRepoPruneCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	var opt prune.Options
	var dryRun bool
	var memoryMiB int64
	var forgetAfter time.Duration
	c := &cobra.Command{
		Use:   "prune",
		Short: "Delete old checkpoints by rules and free their space",
		Long: `Delete checkpoints by rules, and free the space that no checkpoint needs.
Base images are always kept; see "fermata image remove".

A checkpoint is kept if at least one --keep rule keeps it. Without any rule, no
checkpoint is deleted. The newest intact checkpoint of each cluster is always
kept, and so are checkpoints that cannot be read. Only intact checkpoints count
towards a rule; a damaged one that matches the rule is kept, too. Hours,
days and weeks are in UTC, and only those with a checkpoint count. After a
rollback, the checkpoints that it left behind do not displace older ones.
Checkpoints on which transient ones build are kept, too.

You can run prune on any node while checkpoints and restarts are in progress,
and you can kill it at any time. A checkpoint taken at the same moment may fail,
because data that it was going to reuse has just been removed. The next one
succeeds. The data that a running restart reads is kept until a later prune.

The repository stores data in files called packs. Data is live if a checkpoint
needs it. Prune deletes packs without live data, and rewrites packs whose live
fraction is below --compact-below (0 turns this off). Deleting works on a full
file system and over a quota; rewriting needs some free space.

Each deleted checkpoint leaves a small file, a tombstone. --forget-after removes
those older than AGE in all clusters, and the directories of finished jobs. Do
not import or copy into the repository meanwhile.`,
		Example: `  fermata repo prune --keep-last 3 --keep-daily 7 --keep-labelled --dry-run
  fermata repo prune --cluster demo --keep-last 10 -o json`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			opt.MemoryBytes = memoryMiB << 20
			if c.Flags().Changed("forget-after") {
				if forgetAfter < minForgetAfter {
					return app.Usagef("--forget-after %s: want at least 1d", forgetAfter)
				}
				opt.ForgetBefore, opt.Passing = time.Now().Add(-forgetAfter), store.IsJobCluster
			}
			if err := opt.Validate(); err != nil {
				return app.Usage(err)
			}
			for _, rule := range []string{"keep-last", "keep-hourly", "keep-daily", "keep-weekly"} {
				if c.Flags().Changed(rule) && opt.Retention.IsZero() {
					o.Env.Notice("--%s 0 is no rule, so no checkpoint is deleted; to keep only the newest, "+
						"give --keep-last 1", rule)
				}
			}
			return o.onRepository(c.Context(), &f, "prune repository", "prune stops after the current step, and what it has deleted stays deleted", func(ctx context.Context, r *repository.Repository, m *meter) error {
				opt.Progress = func(step string, done, total int64) {
					text := ""
					if total > 0 {
						text = fmt.Sprintf("%d of %d", done, total)
					}
					m.display.Event(&api.Event{Step: step, Text: text})
				}
				if err := requireClusters(ctx, r, opt.Clusters...); err != nil {
					return err
				}
				plan, err := prune.NewPlan(ctx, r, opt)
				if err != nil {
					return err
				}
				if dryRun {
					return o.Print(view.OfRepoPrune(plan, nil))
				}
				done, err := plan.Execute(ctx)
				if err == nil {
					o.keepReserve(ctx, r)
				}
				return errors.Join(err, o.Print(view.OfRepoPrune(plan, &done)))
			})
		},
	}
	f.add(c)
	f.addPace(c)
	flags := c.Flags()
	flags.IntVar(&opt.Retention.Last, "keep-last", 0, "keep the newest `N` checkpoints per cluster")
	flags.IntVar(&opt.Retention.Hourly, "keep-hourly", 0, "keep the newest of each of the last `N` hours")
	flags.IntVar(&opt.Retention.Daily, "keep-daily", 0, "keep the newest of each of the last `N` days")
	flags.IntVar(&opt.Retention.Weekly, "keep-weekly", 0, "keep the newest of each of the last `N` weeks")
	flags.BoolVar(&opt.Retention.Labelled, "keep-labelled", false, "keep all checkpoints that have a label")
	flags.StringSliceVar(&opt.Clusters, "cluster", nil, "delete only checkpoints of these `clusters`")
	flags.Float64Var(&opt.CompactBelow, "compact-below", 0.5, "lowest live `fraction` of a pack")
	flags.Int64Var(&memoryMiB, "memory-mib", 256, "`MiB` of memory to find live data")
	flags.DurationVar(&forgetAfter, "forget-after", 0, "remove tombstones older than `AGE`")
	flags.BoolVar(&dryRun, "dry-run", false, "show what would be done, but change nothing")
	return o.Confirms(o.Follows(c), func(_ []string) string {
		if dryRun {
			return ""
		}
		return "this permanently deletes all checkpoints that no rule keeps (--dry-run lists them)"
	})
}

// keepReserve creates the repository's reserve again, which a deletion may have used.
func (o *operator) keepReserve(ctx context.Context, r *repository.Repository) {
	if r.KeepReserve(ctx) != nil {
		o.Env.Notice("warning: the file system has no room for the repository's reserve, which restarts need when the file system is full")
	}
}

func newRepoCopyCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	var to, cluster string
	var images []string
	var toKey config.Key
	c := &cobra.Command{
		Use:   "copy --to DIRECTORY [ID…]",
		Short: "Copy checkpoints and base images to another repository",
		Long: `Copy checkpoints to another repository: those that you name, all checkpoints of
one cluster (--cluster), or all checkpoints. They keep their IDs. Data that the
destination already has is not copied again, so an interrupted copy resumes when
you run the command again.

A checkpoint that is damaged or deleted in the destination is stored again in
full. To find damage, the command reads the checkpoints that you name there. For
the others, it relies on earlier checks.

A checkpoint contains its base images from the repository, but not their names.
--image copies an image with its name. If you select nothing, the command copies
all checkpoints and all images. It reads base images outside the repository (see
--base) for the pages to which a checkpoint refers.

If the destination is encrypted, give its key with --to-key-file or
--to-key-command.`,
		Example: `  fermata repo create /archive/fermata
  fermata repo copy --to /archive/fermata demo@7 demo@9
  fermata repo copy --to /archive/fermata --cluster demo`,
		Args: verb.CheckpointIDs,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) > 0 && cluster != "" {
				return app.Usagef("give checkpoints or --cluster, not both")
			}
			return o.onRepository(c.Context(), &f, "copy checkpoints", "the copy is interrupted; run the command again to resume it", func(ctx context.Context, r *repository.Repository, m *meter) error {
				there, err := openAt(ctx, to, toKey, f.compression)
				if err != nil {
					return fmt.Errorf("open destination: %w", err)
				}
				if there.ID() == r.ID() {
					return fault.New(fault.Invalid, "--to %s is the same repository", to)
				}
				var ids []checkpointid.ID
				selected := len(args) > 0 || cluster != ""
				if selected || len(images) == 0 {
					ids, err = checkpointsToCopy(ctx, r, args, cluster)
				}
				if err == nil && !selected && len(images) == 0 {
					images, err = imagesToCopy(ctx, r)
				}
				if err != nil {
					return err
				}
				doc := view.RepoCopies{Checkpoints: []view.RepoCopy{}}
				copyOne := transfer.Copy
				if len(args) > 0 {
					copyOne = transfer.CopyVerified
				}
				for _, id := range ids {
					report, err := copyOne(ctx, r, there, id.Cluster, id.Epoch, m.bytes("copy "+id.String()))
					if err != nil {
						return errors.Join(err, o.Print(doc))
					}
					doc.Add(id.Cluster, id.Epoch, report)
					o.noteReplaced(id, report)
				}
				var errs []error // a name that is taken must not keep other images from being copied
				for _, name := range images {
					report, err := transfer.CopyImage(ctx, r, there, name, m.bytes("copy image "+name))
					if err != nil {
						errs = append(errs, fmt.Errorf("image %s: %w", name, err))
						continue
					}
					doc.AddImage(name, report)
				}
				return errors.Join(append(errs, o.Print(doc))...)
			})
		},
	}
	f.add(c)
	f.addBases(c)
	c.Flags().StringVar(&to, "to", "", "`directory` of the destination")
	addKeyFlags(c, &toKey, "to-", "the destination's key")
	c.Flags().StringVar(&cluster, "cluster", "", "copy all checkpoints of this `cluster`")
	c.Flags().StringSliceVar(&images, "image", nil, "copy the base images with these `names`")
	verb.Require(c, "to")
	return o.Follows(c)
}

// noteReplaced says what is left to do after a checkpoint was stored again.
func (o *operator) noteReplaced(id checkpointid.ID, report transfer.CopyReport) {
	if report.Replaced {
		o.Env.Notice("%s was damaged or deleted, and has been stored again; "+
			"if other checkpoints are damaged, fermata repo repair can use its data", id)
	}
}

// imagesToCopy returns the names of all base images that have been added completely.
func imagesToCopy(ctx context.Context, r *repository.Repository) (names []string, err error) {
	entries, err := baseimage.List(ctx, r)
	for _, e := range entries {
		if !errors.Is(e.Err, baseimage.ErrUnfinished) {
			names = append(names, e.Name)
		}
	}
	return names, err
}

// checkpointsToCopy returns the checkpoints in ids or, if there are none, all checkpoints of
// the cluster. An empty cluster stands for all clusters.
func checkpointsToCopy(ctx context.Context, r *repository.Repository, ids []string, cluster string) ([]checkpointid.ID, error) {
	var all []checkpointid.ID
	for _, id := range ids {
		n, err := checkpointid.Parse(id)
		if err != nil {
			return nil, err
		}
		all = append(all, n)
	}
	if len(ids) > 0 {
		return all, nil
	}
	clusters := []string{cluster}
	if cluster == "" {
		var err error
		if clusters, err = r.Clusters(ctx); err != nil {
			return nil, err
		}
	}
	for _, c := range clusters {
		entries, err := r.Checkpoints(ctx, c)
		if err != nil {
			return nil, err
		}
		if len(entries) == 0 && cluster != "" {
			return nil, requireClusters(ctx, r, cluster)
		}
		for _, e := range entries {
			if e.Err != nil {
				return nil, fmt.Errorf("%s@%d: %w", c, e.Epoch, e.Err)
			}
			all = append(all, checkpointid.ID{Cluster: c, Epoch: e.Epoch})
		}
	}
	return all, nil
}
