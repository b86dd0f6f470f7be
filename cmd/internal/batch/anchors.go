package batch

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/slurm"
)

// anchors are the anchors of an attempt on all its nodes.
type anchors struct {
	attempt  int64
	cmd      *exec.Cmd
	input    io.Closer
	untilEOF bool
	ready    chan struct{} // closed when all have said so
	ended    chan struct{} // closed when the launcher has ended
}

// launchAnchors starts the anchors of a new attempt. It passes their warnings to warn.
func (r *runner) launchAnchors(held leadership, warn func(attempt.Warning)) (*anchors, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find the fermata binary: %w", err)
	}
	a := &anchors{ready: make(chan struct{}), ended: make(chan struct{})}
	a.attempt, a.untilEOF = time.Now().UnixMilli(), r.passesInput || len(r.launcher) == 0
	where := []string{string(held.jobs)}
	if held.site != nil {
		where = []string{"--private", url.QueryEscape(held.site.Ticket())} // see treeWords
	}
	line := slices.Concat(r.launcher, []string{self, "job", "anchor", "--until-eof=" + strconv.FormatBool(a.untilEOF)},
		where, []string{r.id, strconv.FormatInt(a.attempt, 10)}, treeWords(r.script.Site.Offered()))
	a.cmd = exec.Command(line[0], line[1:]...)
	a.cmd.Env, a.cmd.Stderr = slurm.ForLauncher(os.Environ()), r.env.Stderr
	a.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C is for this process alone
	a.input, err = a.cmd.StdinPipe()
	output, outputErr := a.cmd.StdoutPipe()
	if err = errors.Join(err, outputErr); err == nil {
		err = a.cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", line[0], err)
	}
	go func() {
		missing := r.request.Nodes
		for lines := bufio.NewScanner(output); lines.Scan(); {
			switch said := strings.TrimSpace(lines.Text()); { // a launcher may put the number of the task first
			case strings.HasSuffix(said, saysTerminate):
				warn(attempt.Terminate)
			case strings.HasSuffix(said, saysWalltime):
				warn(attempt.Walltime)
			case strings.HasSuffix(said, saysFailed):
				r.nodeFailed.Store(true)
				warn(attempt.Lost)
			case strings.HasSuffix(said, saysAnchored):
				if missing--; missing == 0 {
					close(a.ready)
				}
			}
		}
		_ = a.cmd.Wait() // the launcher has said what went wrong
		close(a.ended)
		warn(attempt.Lost)
	}()
	return a, nil
}

// dismissBudget is how long anchors get to end by themselves.
const dismissBudget = 3 * time.Second

// dismiss asks the anchors to end, and waits a little for that. Those that remain end with the job.
func (a *anchors) dismiss(ctx context.Context) {
	if _ = a.input.Close(); !a.untilEOF { // nothing was written
		_ = a.cmd.Process.Signal(syscall.SIGTERM) // fails only if it has ended
	}
	select {
	case <-a.ended:
	case <-time.After(dismissBudget):
	case <-ctx.Done():
	}
}
