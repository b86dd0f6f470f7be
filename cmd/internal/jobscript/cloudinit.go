package jobscript

import (
	"context"
	"errors"
	"strings"

	"fermata/cmd/internal/cloudinit"
	"fermata/protocol/fault"
)

// awaitCloudInit waits for the user's own cloud-config, which may mount the working directory. All attempts share the
// time for that.
func (r *run) awaitCloudInit(ctx context.Context, in Shell, guest string) error {
	switch err := cloudinit.Await(ctx, in, r.BootTime, stateInHome+"/since."+r.started.token+"."+guest); {
	case errors.Is(err, cloudinit.ErrRuns):
		return fault.WithHint(err, "--console shows what it does, and --boot-time gives it longer")
	case !errors.Is(err, cloudinit.ErrFailed):
		return err
	case r.AllowInitErrors:
		r.Notice("%s in guest %s%s", cloudinit.ErrFailed, guest, strings.TrimPrefix(err.Error(), cloudinit.ErrFailed.Error()))
		return nil
	default:
		return fault.WithHint(err, "--console shows its output; mend the user data, or give --allow-init-errors")
	}
}
