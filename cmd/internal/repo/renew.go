package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/coordinator/store"
	"fermata/imageio/catalog"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/stats"
	"fermata/internal/plural"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// renewed is the output of "repo renew".
type renewed struct {
	Packs     int    `json:"packs"`
	PackBytes uint64 `json:"pack_bytes"`
	Files     int    `json:"other_files"`
}

// WriteTable writes one sentence.
func (d renewed) WriteTable(w io.Writer) error {
	_, err := fmt.Fprintf(w, "renewed %s with %s, and %s\n",
		plural.Count(d.Packs, "pack"), text.Bytes(d.PackBytes), plural.Count(d.Files, "other file"))
	return err
}

func newRepoRenewCommand(o *operator) *cobra.Command {
	var f repositoryFlags
	var age time.Duration
	c := &cobra.Command{
		Use:   "renew",
		Short: "Write old files anew before a purge takes them",
		Long: `Replace the files that checkpoints and base images need with new copies, once
they have reached five eighths of the age at which your site deletes files.
That age defaults to purge_age of this machine's coordinator.

A leader with purge_age does this by itself. For a repository without one, run
the command at least four times within that age. It can run beside everything
else. If you kill it, run it again: until then, the data of the checkpoint that
it was renewing cannot be freed.`,
		Example: "  fermata repo renew --repository /scratch/archive --purge-age 30d",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			const interrupted = "the renewal stops, and the files that it has renewed stay so"
			work := func(ctx context.Context, r *repository.Repository, m *meter) error {
				if age = cmp.Or(age, config.PurgeAgeHere(r.Config().Dir)); age <= 0 {
					return app.Usagef("--purge-age: want the age at which your site deletes files, such as 30d")
				}
				report, err := scrub.Renew(ctx, r, scrub.RenewOptions{
					Before:  time.Now().Add(-stats.PurgeAge(age).Renewal()),
					Passing: store.IsJobCluster, Progress: m.counts("renew", "clusters and images"),
				})
				if catalog.IsFull(err) {
					err = fault.WithHint(err, "renewing needs room for one pack; free some with fermata repo prune, "+
						"and renew again before the purge")
				}
				return errors.Join(err, o.Print(renewed{report.Packs, report.Bytes, report.Files}))
			}
			return o.onRepository(c.Context(), &f, "renew repository", interrupted, work)
		},
	}
	c.Flags().DurationVar(&age, "purge-age", 0, "`age` at which the site deletes files")
	f.add(c)
	f.addPace(c)
	return o.Follows(c)
}
