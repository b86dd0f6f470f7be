// Package cloudinit finds out whether cloud-init has ended in a guest's present boot, and how.
package cloudinit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"fermata/cmd/internal/shell"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

var (
	// ErrRuns says that cloud-init has not ended yet.
	ErrRuns = errors.New("cloud-init has not ended")
	// ErrFailed says that it has ended with errors.
	ErrFailed = errors.New("cloud-init has failed")
)

// script prints the result of cloud-init, "late" after $2 seconds, or nothing if cloud-init is missing or switched off.
// Unless $1 is empty, it names a link in the home directory that keeps the beginning of that time.
const script = `run=/run/cloud-init since=
command -v cloud-init >/dev/null && [ -d "$run" ] || exit 0
[ -e "$run/status.json" ] || { [ ! -e "$run/disabled" ] && [ ! -e /etc/cloud/cloud-init.disabled ]; } || exit 0
until [ -e "$run/result.json" ]; do
	read -r now idle </proc/uptime
	if [ -z "$since" ] && ! { [ -n "$1" ] && since=$(readlink "$HOME/$1"); }; then
		since=${now%.*}
		[ -z "$1" ] || { mkdir -p "$(dirname "$HOME/$1")" && ln -s "$since" "$HOME/$1"; }
	fi
	[ $((${now%.*} - since)) -lt "$2" ] || { printf late; exit; }
	sleep 1
done
printf result
cat "$run/result.json"`

// Await returns nil once cloud-init has ended without errors, and at once in a guest where it does not run. With a
// limit of 0, it only looks. All calls with the same mark share their limit, if that is not empty: it is a path below
// the user's home, where the guest keeps the time of the first call.
//
// On error: ErrRuns (deadline), ErrFailed (invalid) with the causes, or the error of the login.
func Await(ctx context.Context, in shell.Runner, limit time.Duration, mark string) error {
	seconds := fmt.Sprint(int64(math.Ceil(limit.Seconds())))
	answer, err := shell.Script{What: "wait for cloud-init", Body: script, Args: []string{mark, seconds}}.Ask(ctx, in)
	switch {
	case err != nil || answer == "":
		return err
	case answer == "late":
		return fault.New(fault.Deadline, "%w after %s", ErrRuns, limit)
	}
	var result struct {
		V1 struct{ Errors []string }
	}
	if err := json.Unmarshal([]byte(strings.TrimPrefix(answer, "result")), &result); err != nil {
		result.V1.Errors = []string{"its result.json is not readable: " + err.Error()}
	}
	if len(result.V1.Errors) == 0 {
		return nil
	}
	return fault.New(fault.Invalid, "%w: %s", ErrFailed, text.Shown(text.Clip(strings.Join(result.V1.Errors, "; "), 1000)))
}
