package batch

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/batch/given"
	"fermata/cmd/internal/batch/order"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/private"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/results/rerun"
	"fermata/protocol/api"
)

// isLocal reports whether "fermata run" is in no batch system. A key alone may also name a job that "fermata job begin"
// has admitted.
func (r *runner) isLocal(o otherSystem) bool {
	getenv := r.env.Getenv
	_, notAdmitted := remote.JobsDir(getenv).Find(o.id())
	return o.job == "" && getenv("PBS_JOBID") == "" && getenv("LSB_JOBID") == "" && notAdmitted != nil
}

// runLocally runs a job on this machine. Each run is a job of its own, which continues the key of the one before.
func (r *runner) runLocally(c *cobra.Command, o otherSystem) error {
	if o.nodes != 1 || o.launcher != "" || o.requeue != "" {
		return app.Usagef("--nodes, --launcher and --requeue are for a batch system, and need --job")
	}
	r.local, r.own.keyGiven = true, o.key != ""
	if r.id, r.key = "local-"+strings.ToLower(rand.Text()[:8]), o.key; o.key == "" {
		r.key = r.keyOfCommand()
	}
	var end time.Time
	if o.limit > 0 {
		end = time.Now().Add(o.limit)
	}
	r.end = func(context.Context) (time.Time, error) { return end, nil }
	r.request.Nodes, r.allocation = 1, private.Workstation
	r.to, r.script.Rerun = destinationsOf(r.env.Stdout, r.env.Stderr, false), rerun.Since(os.Getpid())
	if notes, err := jobstate.Open(".", api.JobKey(r.key)); err == nil { // run reports errors
		_, err = jobstate.Load[string](notes, ownerNote)
		r.requeued, _ = err == nil && !r.request.Fresh, notes.Close()
	}
	return r.run(c.Context())
}

// keyOfCommand returns a key that stands for the command line, its directory and its turn in a loop. It leaves out the
// flags that only say how the command is to be run, so that a run which adds one does not begin anew.
func (r *runner) keyOfCommand() string {
	dir, _ := os.Getwd() // the job fails later
	s, turn := &r.script, r.env.Getenv(order.Variable)
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %s %q", given.Resolved(dir), s.container.Image, r.line(), turn))
	program := remote.JobID(fmt.Sprintf("%.20s", path.Base(s.Command[0])))
	return strings.TrimLeft(fmt.Sprintf("%s-%x", program, sum[:6]), "-")
}

// line returns what the command line says about the work, apart from the image.
func (r *runner) line() []byte {
	input := ""
	if info, err := os.Stat("/proc/self/fd/0"); err == nil && info.Mode().IsRegular() {
		input = fileOf("0")
	}
	s, binds := &r.script, slices.Clone(r.script.binds)
	for _, name := range bindVariables {
		if list := r.env.Getenv(name); list != "" {
			binds = append(binds, list)
		}
	}
	return fmt.Appendf(nil, "%q %q %q %q %q", s.container.App, s.Command, binds, r.apptainer.words(), input)
}
