package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/imageio/repository"
	"fermata/internal/daemonlog"
	"fermata/nodeagent"
	"fermata/nodeagent/filler"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/qmp"
)

// loggingProcess is a run of the program whose standard error goes to a file.
type loggingProcess struct {
	*exec.Cmd
	t   *testing.T
	log string
}

func startLogging(t *testing.T, input string, args ...string) loggingProcess {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	p := loggingProcess{exec.CommandContext(ctx, os.Args[0], args...), t, filepath.Join(t.TempDir(), "log")}
	t.Cleanup(func() { cancel(); _ = p.Wait() })
	log, err := os.Create(p.log)
	p.Env, p.Stdin, p.Stderr = append(os.Environ(), playProgram+"=1"), strings.NewReader(input), log
	p.ExtraFiles = []*os.File{log, log} // in place of the sockets of a helper
	if err := errors.Join(err, p.Start(), log.Close()); err != nil {
		t.Fatal(err)
	}
	return p
}

func (p loggingProcess) said() string {
	said, _ := os.ReadFile(p.log)
	return string(said)
}

// wantJSON waits for the end of the process, and checks its status and its log.
func (p loggingProcess) wantJSON(status int, parts ...string) {
	p.t.Helper()
	if err := p.Wait(); p.ProcessState.ExitCode() != status {
		p.t.Errorf("%v: %v, want status %d", p.Args[1:], err, status)
	}
	for line := range strings.Lines(p.said()) {
		if !json.Valid([]byte(line)) {
			p.t.Errorf("no JSON: %s", line)
		}
	}
	for _, part := range parts {
		if !strings.Contains(p.said(), part) {
			p.t.Errorf("the log lacks %s:\n%s", part, p.said())
		}
	}
}

// TestLogJSON_Agent ends an agent as a service manager would, with signals for its helpers too.
func TestLogJSON_Agent(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	dir := t.TempDir()
	args := []string{"agent", "--log-json", "--log-level", "debug", "--config", dir + "/agent.yaml"}
	startLogging(t, "", append(args, "--no-such-flag")...).wantJSON(2, `"class":"invalid"`)

	settings := strings.ReplaceAll("plaintext: true\nrepository: DIR/r\nname: n1\nlisten: 127.0.0.1:0\n"+
		"fabric_listen: 127.0.0.1:0\nstate_dir: DIR/s\nmemory_dir: DIR/m\ncgroup: none\n", "DIR", dir)
	_, err := repository.Create(t.Context(), repository.Config{Dir: dir + "/r"})
	if err := errors.Join(err, os.WriteFile(dir+"/agent.yaml", []byte(settings), 0o600)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nodeagent.EndHelpers(context.Background(), dir+"/s") }) // after a failure
	agent := startLogging(t, "", args...)
	waittest.Until(t, time.Minute, "the agent", func() bool { return strings.Contains(agent.said(), "agent is running") })
	var helpers []int
	waittest.Until(t, time.Minute, "watchdog and data plane to ignore signals", func() bool {
		helpers = deafChildren(agent.Process.Pid)
		return len(helpers) == 2
	})
	for _, pid := range append(helpers, agent.Process.Pid) {
		if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
	}
	agent.wantJSON(0, "interrupted: the agent ends", `"@module":"data-plane"`)
}

func TestLogJSON_ReachesTheDaemonsOfALab(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS)
	dir := t.TempDir()
	lab := startLogging(t, "", "lab", "--log-json", "--nodes", "1", "--dir", dir)
	defer func() { _ = lab.Process.Signal(os.Interrupt); lab.wantJSON(0) }()
	for _, name := range []string{"coordinator/coordinator.log", "nodes/n1/agent.log"} {
		var first string
		waittest.Until(t, time.Minute, name, func() (whole bool) {
			said, _ := os.ReadFile(filepath.Join(dir, name))
			first, _, whole = strings.Cut(string(said), "\n")
			return whole
		})
		if !json.Valid([]byte(first)) {
			t.Errorf("%s begins with %s", name, first)
		}
	}
}

// deafChildren returns the children of a process that ignore SIGHUP, SIGINT, SIGPIPE and SIGTERM.
func deafChildren(parent int) (pids []int) {
	const signals = (1<<syscall.SIGHUP | 1<<syscall.SIGINT | 1<<syscall.SIGPIPE | 1<<syscall.SIGTERM) >> 1
	files, _ := filepath.Glob("/proc/[0-9]*/status")
	for _, file := range files {
		status, _ := os.ReadFile(file) // the process may have ended
		before, mask, _ := strings.Cut(string(status), "\nSigIgn:\t")
		var pid, ignored int
		_, _ = fmt.Sscanf(file+" "+mask, "/proc/%d/status %x", &pid, &ignored)
		if strings.Contains(before, fmt.Sprintf("\nPPid:\t%d\n", parent)) && ignored&signals == signals {
			pids = append(pids, pid)
		}
	}
	return pids
}

func TestLogJSON_LastErrorOfAHelper(t *testing.T) {
	t.Setenv(daemonlog.EnvPrefix+"JSON", "true")
	missing := filepath.Join(t.TempDir(), "no", "such")
	for _, args := range [][]string{{"watchdog"}, {"data-plane", missing}, {"disk-filler", missing}, {"gateway", "c/n"}} {
		startLogging(t, "nonsense\n", args...).wantJSON(1, `"@level":"error"`, `"@module":"`+args[0]+`"`)
	}
}

func TestLogJSON_FillerFollowsTheNextAgent(t *testing.T) {
	guests := filepath.Join(t.TempDir(), "guests")
	dirErr := os.MkdirAll(guests+"/g", 0o700)
	if _, err := (filler.Job{}).Submit(guests + "/g"); err != nil {
		t.Fatal(dirErr, err)
	}
	t.Setenv(playProgram, "1") // in case Sync replaces the process
	p := startLogging(t, "", filler.Verb, guests)
	waittest.Until(t, time.Minute, "the filler", func() bool {
		conn, err := qmp.Connect(t.Context(), filepath.Join(guests, "../disk-filler.sock"))
		return err == nil && conn.Close() == nil
	})
	t.Setenv(daemonlog.EnvPrefix+"JSON", "true")
	_, err := filler.Client{GuestsDir: guests, Log: hclog.NewNullLogger()}.Sync(t.Context(), filler.Settings{})
	if err := errors.Join(err, os.Rename(guests, guests+".away")); err != nil {
		t.Fatal(err)
	}
	p.wantJSON(fault.Unavailable.ExitCode(), "state_dir mounted?")
}
