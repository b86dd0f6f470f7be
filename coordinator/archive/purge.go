package archive

import (
	"context"
	"time"

	"fermata/imageio/stats"
)

// PurgeWarning returns a warning if needed files are near the age at which the site purges files, or an empty string.
func (a *Archive) PurgeWarning(ctx context.Context, age time.Duration, now time.Time) (string, error) {
	return stats.PurgeWarning(ctx, a.storage(ctx), age, now)
}
