// Package cover measures which code of the product the walk reaches, and adds that up over several runs.
package cover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const module = "fermata/"

// subjects are the measured packages, each with those below it.
var subjects = []string{
	"nodeagent/capture", "nodeagent/internal/pages", "nodeagent/member", "nodeagent/fabric", "nodeagent/lifecycle",
	"coordinator/operation", "coordinator/internal/life",
}

// BuildFlags returns the flags of "go build" for a binary that counts, and also has these tags.
func BuildFlags(tags ...string) []string {
	patterns := []string{module + "cmd/fermata"} // a program writes no counters unless its main package has some
	for _, s := range subjects {
		patterns = append(patterns, module+s+"/...")
	}
	return []string{
		"-cover", "-covermode=atomic", "-coverpkg=" + strings.Join(patterns, ","),
		"-tags=" + strings.Join(append(tags, "counters"), ","),
	}
}

// Run is the measurement of one run.
type Run struct {
	// Counters is the GOCOVERDIR of all processes. It is in memory, because they write often.
	Counters string

	sources map[string][]function // by file
}

// Begin reads the sources, which may change during the run. Call it just before the build, and End after the run.
func Begin(ctx context.Context) (*Run, error) {
	top, err := exec.CommandContext(ctx, "go", "list", "-m", "-f", "{{.Dir}}").Output()
	if err != nil {
		return nil, fmt.Errorf("find the source tree: %w", err)
	}
	r := &Run{}
	if r.sources, err = readSources(strings.TrimSpace(string(top))); err != nil {
		return nil, err
	}
	if r.Counters, err = os.MkdirTemp("/dev/shm", "fermata-counters-"); err != nil {
		return nil, err
	}
	return r, os.Chmod(r.Counters, 0o777) // jobs have another user, whose programs replace the file of metadata
}

// End adds the run to the sum in a directory, and removes the counters.
func (r *Run) End(ctx context.Context, dir string) (err error) {
	defer func() { err = errors.Join(err, os.RemoveAll(r.Counters)) }()
	profile := filepath.Join(r.Counters, "profile")
	convert := exec.CommandContext(ctx, "go", "tool", "covdata", "textfmt", "-i", r.Counters, "-o", profile)
	if out, err := convert.CombinedOutput(); err != nil {
		return fmt.Errorf("read the counters: %w\n%s", err, out)
	}
	counted, err := attribute(profile, r.sources)
	if err != nil || len(counted) == 0 { // no program has run
		return err
	}
	return addTo(dir, counted)
}
