package campaign

import (
	"errors"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/campaign/engine"
	"fermata/cmd/internal/campaign/results"
	"fermata/cmd/internal/verb"
	"fermata/protocol/text"
)

func newCleanCommand(o operator) *cobra.Command {
	c := &cobra.Command{
		Use:   "clean DIRECTORY",
		Short: "Delete the clusters, checkpoints and results of a campaign",
		Long: `Delete the clusters that a campaign has created, their checkpoints, and its
results in DIRECTORY. All other clusters, checkpoints and files stay.`,
		Example: "  fermata campaign clean lease.results",
		Args:    verb.Names("DIRECTORY"),
	}
	confirm := o.Asks(c)
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		dir, err := results.Open(args[0])
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, dir.Close()) }()
		if err := confirm(c.Context(), "this deletes the results in "+text.Shown(dir.Path)+", and cluster "+
			text.Shown(dir.State.Cluster)+" with its branches and checkpoints"); err != nil {
			return err
		}
		doc := cleaned{Directory: dir.Path, Checkpoints: []string{}}
		if err := o.call(c.Context(), "clean campaign", nil, func(cfg engine.Config) error {
			cfg.Observer.Doing("deleting clusters and checkpoints")
			deleted, err := engine.Clean(c.Context(), cfg.Operator, dir.State.Cluster)
			if doc.Checkpoints = append(doc.Checkpoints, deleted...); err != nil {
				return err
			}
			return dir.Remove()
		}); err != nil {
			return err
		}
		return o.Print(doc)
	}
	return o.Follows(c)
}
