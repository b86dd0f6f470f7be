package jobscript

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"strings"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// awaitCloudInit waits for the user's own cloud-config, which may mount the working directory.
func (r *run) awaitCloudInit(ctx context.Context, in Shell, guest string) error {
	answer, err := ask(ctx, in, "wait for cloud-init", "", cloudInitScript,
		"since."+r.started.token+"."+guest, fmt.Sprint(int64(math.Ceil(r.BootTime.Seconds()))))
	if err != nil {
		return err
	}
	if answer == "late" {
		return fault.WithHint(fault.New(fault.Deadline, "cloud-init has not ended after %s", r.BootTime),
			"--console shows what it does, and --boot-time gives it longer")
	}
	var result struct {
		V1 struct{ Errors []string }
	}
	if json.Unmarshal([]byte(answer), &result) != nil || len(result.V1.Errors) == 0 {
		return nil
	}
	said := text.Shown(text.Clip(strings.Join(result.V1.Errors, "; "), 1000))
	if r.AllowInitErrors {
		r.Notice("cloud-init has failed in guest %s: %s", guest, said)
		return nil
	}
	return fault.WithHint(fault.New(fault.Invalid, "cloud-init has failed: %s", said),
		"--console shows its output; mend the user data, or give --allow-init-errors")
}
