// Package helperproc starts the processes that guests need after their agent has died: watchdog, data plane, filler,
// gateway and sentry. Their own packages say how they are found again, upgraded and ended.
package helperproc

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/hashicorp/go-hclog"

	"fermata/internal/daemonlog"
	"fermata/internal/tether"
	"fermata/nodeagent/cgroup"
)

// Self is the running binary, even after an upgrade has replaced its file (proc_pid_exe(5)).
const Self = "/proc/self/exe"

// Command returns the command of a helper. It shares the agent's environment and standard error, but gets no signals
// that are sent to the agent's group.
func Command(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	if program == Self {
		cmd.Args[0] = os.Args[0] // the name that ps(1) shows
	}
	cmd.SysProcAttr, cmd.Stderr = &syscall.SysProcAttr{Setsid: true}, os.Stderr
	return cmd
}

// Isolate withholds the agent's working directory and its environment, which may hold the repository's key.
func Isolate(cmd *exec.Cmd) {
	cmd.Dir = "/"
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return !strings.HasPrefix(v, daemonlog.EnvPrefix) && !strings.HasPrefix(v, tether.Variable+"=")
	})
}

// Start starts a command that Command has returned. The helper of a mortal agent ends with that agent.
func Start(cmd *exec.Cmd) error { return tether.StartCommand(cmd) }

// Reap waits in the background for a helper that has been started, and may outlive the agent. The returned context is
// for the first call to the helper, and ends with it.
func Reap(ctx context.Context, cmd *exec.Cmd) context.Context {
	ctx, ended := context.WithCancelCause(ctx)
	go func() {
		_ = cmd.Wait() // it reports its own errors
		ended(fmt.Errorf("the process ended at once (%s); see its output in the agent's log", cmd.ProcessState))
	}()
	return ctx
}

// Begin is the first call of a helper's main function. It protects the process from what ends an agent, and returns
// its logger.
func Begin(name string) hclog.Logger {
	// SIGPIPE: whoever reads the agent's log may end with it.
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
	log := daemonlog.New(name)
	if err := cgroup.LeaveAgentUnit(); err != nil {
		log.Warn(`"systemctl kill fermata-agent" would end this process`, "error", err)
	}
	return log
}
