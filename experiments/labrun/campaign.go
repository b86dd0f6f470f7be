package labrun

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"

	"fermata/experiments/printed"
)

// The exit statuses with which a campaign gives its verdict.
const trialFailed, trialInconclusive = 20, 21

// Campaign runs the campaign of a file, for as long as it takes. Its results go to the directory out. A trial that
// does not pass is no error.
func (l *Lab) Campaign(
	ctx context.Context, progress io.Writer, file, out string, flags ...string,
) (printed.Campaign, error) {
	return l.Search(ctx, progress, "run", file, out, flags...)
}

// Search is Campaign with another command, such as explore.
func (l *Lab) Search(
	ctx context.Context, progress io.Writer, verb, file, out string, flags ...string,
) (c printed.Campaign, err error) {
	args := append([]string{"campaign", verb, file, "--out", out, "-o", "json"}, flags...)
	err = l.command(ctx, progress, &c, args...)
	if f, ran := errors.AsType[*Failed](err); !ran || f.Status != trialFailed && f.Status != trialInconclusive {
		return c, err
	}
	data, err := os.ReadFile(filepath.Join(out, "campaign.json"))
	if err == nil {
		err = json.Unmarshal(data, &c)
	}
	return c, err
}

// Shrink shrinks the first failed trial in the directory out, for as long as it takes.
func (l *Lab) Shrink(ctx context.Context, progress io.Writer, out string, flags ...string) (printed.Shrunk, error) {
	var s printed.Shrunk
	err := l.command(ctx, progress, &s, append([]string{"campaign", "shrink", out, "-o", "json"}, flags...)...)
	return s, err
}

// Trials returns the trials that a campaign with the directory out has finished so far.
func Trials(out string) (all []printed.Trial, err error) {
	data, err := os.ReadFile(filepath.Join(out, "trials.jsonl"))
	for line := range bytes.Lines(data[:bytes.LastIndexByte(data, '\n')+1]) {
		var t printed.Trial
		if err := json.Unmarshal(line, &t); err != nil {
			return nil, err
		}
		all = append(all, t)
	}
	return all, err
}
