package slurm

import (
	"context"
	"errors"
	"os/exec"
	"slices"
	"strings"
	"time"

	"fermata/protocol/wait"
)

// refusals are parts of the messages with which slurmctld refuses a request for good (slurm_errno.c).
var refusals = []string{
	"Invalid job id", "Access/permission denied", "Invalid user id", "Only batch jobs",
	"presently disabled", "already completing or completed", "already finished", "is pending execution",
}

// Passing reports whether a command of Slurm that has failed may succeed later, as it does after a time-out.
func Passing(err error) bool {
	return err != nil && !errors.Is(err, exec.ErrNotFound) &&
		!slices.ContainsFunc(refusals, func(text string) bool { return strings.Contains(err.Error(), text) })
}

// commandBudget bounds one command. Slurm's own commands wait a minute for a controller that does not listen.
const commandBudget = time.Minute

// Patiently repeats a command of Slurm for as long as patience allows, and returns its last error. It reports the
// first failure to notice.
func Patiently(
	ctx context.Context, patience time.Duration, notice func(error), command func(context.Context) error,
) error {
	asked, told := time.Now(), false
	return wait.Backoff(ctx, time.Second, 15*time.Second, func() (bool, error) {
		one, cancel := context.WithTimeout(ctx, commandBudget)
		defer cancel()
		err := command(one)
		if !Passing(err) || time.Since(asked) >= patience || ctx.Err() != nil {
			return true, err
		}
		if !told {
			notice(err)
		}
		told = true
		return false, nil
	})
}
