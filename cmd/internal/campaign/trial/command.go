package trial

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/internal/bundled"
	"fermata/protocol/text"
)

const (
	// tailBytes is how much of an output the results keep.
	tailBytes = 4 << 10
	// drainTime is how long processes that a command on the host has left behind may keep its output open.
	drainTime = time.Second
	// cannotTell is the exit status with which a check says that it is inconclusive, as for git bisect run. A shell
	// has the next two for a program that it cannot execute or find.
	cannotTell, notFound = 125, 127
)

func decimal[T int | uint64](n T) string { return fmt.Sprint(n) }

// tail keeps the end of what is written to it. Several goroutines may write.
type tail struct {
	limit int
	mu    sync.Mutex
	data  []byte // guarded by mu
}

func (t *tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.data = append(t.data, p[max(0, len(p)-t.limit):]...)
	t.data = slices.Delete(t.data, 0, max(0, len(t.data)-t.limit))
	return len(p), nil
}

func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.ToValidUTF8(string(t.data), "\uFFFD")
}

// exited returns the result of a command that has ended by itself.
func exited(status int, output *tail) result {
	r := result{verdict: outcome.Fail, ran: true, reason: fmt.Sprint("exit status ", status), output: output.String()}
	switch r.status = status; {
	case status == 0:
		r.verdict, r.reason = outcome.Pass, ""
	case status >= cannotTell && status <= notFound:
		r.verdict, r.ran = outcome.Inconclusive, false
	}
	return r
}

func (v *visit) varsOf(guest string) map[string]string {
	vars := maps.Clone(v.vars)
	vars["FERMATA_GUEST"] = guest
	return vars
}

// script returns a command of the file as a shell gets it.
func (s Stage) script(command string) string {
	if s.File.Strict {
		return "if (set -o pipefail) 2>/dev/null; then set -o pipefail; fi; set -e; " + command
	}
	return command
}

// runInGuest runs the command of a step through ssh.
func (v *visit) runInGuest(ctx context.Context, s scenario.Step, guest string) result {
	return v.runScript(ctx, s, guest, v.script(s.Run))
}

func (v *visit) runScript(ctx context.Context, s scenario.Step, guest, script string) result {
	session, discard, err := v.logIn(ctx, account{guest, s.User})
	if err != nil {
		r := unknown("no login: %v", err)
		r.unreached = true
		return r
	}
	line, vars := "export", v.varsOf(guest)
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		line += " " + name + "=" + text.Command(vars[name])
	}
	output, life := &tail{limit: tailBytes}, v.bootOf(guest)
	returned := ifHanging(ctx, discard)
	status, err := session.Run(ctx, line+"; "+script, nil, output, output)
	returned()
	switch {
	case err == nil:
		return exited(status, output)
	case ctx.Err() != nil && expired(ctx):
		return overdue(s, "it has not ended", output.String())
	case ctx.Err() != nil:
		return cutShort(output.String())
	}
	discard()
	r := unknown("the connection has ended: %v", err)
	r.ran, r.booted, r.output = true, life.Err() != nil, output.String()
	return r
}

// shell returns a command for the host, in a process group of its own.
func (v *visit) shell(ctx context.Context, script string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, bundled.Shell(), "-c", script)
	if bash, err := exec.LookPath("bash"); v.File.Strict && err == nil { // Debian 12's sh has no pipefail
		cmd = exec.CommandContext(ctx, bash, "--posix", "-c", script)
	}
	cmd.Dir, cmd.SysProcAttr = v.File.Dir, &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = slices.Concat(os.Environ(), v.Env, []string{"PWD=" + cmd.Dir, "FERMATA_TRIAL_DIR=" + v.dir})
	cmd.Env = append(cmd.Env, withoutGoCache())
	for name, value := range v.vars {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	return cmd
}

// runOnHost runs the command of a step with sh. Its process group ends with it. stdout may be nil.
func (v *visit) runOnHost(ctx context.Context, s scenario.Step, stdout io.Writer) result {
	output := &tail{limit: tailBytes}
	cmd := v.shell(ctx, v.script(s.Host))
	cmd.Stdout, cmd.Stderr = output, output
	if stdout != nil {
		cmd.Stdout = stdout
	}
	return v.runProcess(ctx, s, cmd, output)
}

// runProcess runs a command of shell that writes to output.
func (v *visit) runProcess(ctx context.Context, s scenario.Step, cmd *exec.Cmd, output *tail) result {
	cmd.WaitDelay = drainTime
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	err := v.host.start(cmd)
	if err == nil {
		err = cmd.Wait()
		_ = cmd.Cancel() // mostly, the group is empty
	}
	switch state := cmd.ProcessState; {
	case state != nil && state.Exited():
		return exited(state.ExitCode(), output)
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return overdue(s, "it has not ended", output.String())
	case ctx.Err() != nil && cmd.Process != nil:
		return cutShort(output.String())
	}
	r := unknown("%v", err) // a signal from elsewhere says nothing about the guests
	r.output = output.String()
	return r
}
