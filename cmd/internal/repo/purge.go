package repo

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/config"
	"fermata/imageio/repository"
	"fermata/imageio/stats"
)

func addPurgeAge(c *cobra.Command, age *time.Duration) {
	c.Flags().DurationVar(age, "purge-age", 0, "warn of files near this `age`, such as 30d")
}

// warnOfPurge prints and returns a warning if needed files are near the age at which the site purges files. That
// age defaults to the one of this machine's coordinator.
func (o *operator) warnOfPurge(ctx context.Context, r *repository.Repository, age time.Duration) string {
	if age == 0 {
		age = config.PurgeAgeHere(r.Config().Dir)
	}
	if age <= 0 {
		return ""
	}
	warning, err := stats.PurgeWarning(ctx, r, age, time.Now())
	if err != nil { // such as damage, which the command's own report must still show
		warning = err.Error()
	}
	if warning != "" {
		o.Env.Notice("warning: %s", warning)
	}
	return warning
}
