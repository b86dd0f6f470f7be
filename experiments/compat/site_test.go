package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/experiments/labrun"
	"fermata/protocol/wait"
)

// patience bounds each command, and each wait for a daemon or a guest.
const patience = 5 * time.Minute

// The names of a site's daemons.
const (
	head  = "head"
	node1 = "n1"
	node2 = "n2"

	standby = "standby" // see addStandby
)

// site is an installation with a coordinator and two agents, each of which can be replaced by another version. All
// its files are those that the release accepts. The daemons share a network namespace.
type site struct {
	t       *testing.T
	dir     string
	cli     string // the binary that runs commands
	network int    // ID of the process that holds the namespace
	daemons map[string]*exec.Cmd
	running map[string]string // the binary of each daemon

	coordinators string   // as commands name them
	env          []string // further variables of commands
}

// newSite prepares a site with the program cli. Its guests may use files below its own directory and guestDir.
func newSite(t *testing.T, cli, guestDir string) *site {
	t.Helper()
	dir, err := os.MkdirTemp("", "fermata-compat-") // short, because the paths of sockets are limited
	must(t, err)
	memory, err := os.MkdirTemp("/dev/shm", "fermata-compat-")
	must(t, err)
	s := &site{t: t, dir: dir, cli: cli, daemons: map[string]*exec.Cmd{}, running: map[string]string{}}
	s.coordinators = "unix:" + s.path("socket")
	t.Cleanup(func() { s.end(memory) })
	s.network = holdNamespace(t)

	s.do("certs", "init", "--dir", s.path("certs"))
	roles := map[string]string{"operator": "operator", head: "coordinator", node1: "agent", node2: "agent"}
	for name, role := range roles {
		s.do("certs", "issue", "--dir", s.path("certs"), "--role", role, "--name", name, "--out", s.path("certs/"+name))
	}
	s.do("repo", "key", "create", s.path("key"))
	s.do("repo", "create", s.path("repository"), "--key-file", s.path("key"))
	common := func(name string) string {
		return fmt.Sprintf("certificate: %[1]s/certs/%[2]s.crt, key: %[1]s/certs/%[2]s.key, ca: %[1]s/certs/ca.crt, "+
			"repository: %[1]s/repository, repository_key_file: %[1]s/key", dir, name)
	}
	s.write(head+".yaml", fmt.Sprintf("{listen: ['unix:%s', '127.0.0.1:7410'], etcd: {embedded: %s}, "+
		"timeouts: {status: 30s}, %s}", s.path("socket"), s.path("etcd"), common(head)))
	for i, name := range []string{node1, node2} {
		s.write(name+".yaml", fmt.Sprintf("{name: %[1]s, state_dir: %[2]s/%[1]s, memory_dir: %[3]s/%[1]s, "+
			"listen: '127.0.0.1:742%[4]d', fabric_listen: '127.0.0.1:743%[4]d', coordinators: ['127.0.0.1:7410'], "+
			"memory_mib: 512, agent_mib: 512, cgroup: none, allowed_paths: [%[2]s, %[5]q], %[6]s}",
			name, dir, memory, i, guestDir, common(name)))
	}
	return s
}

// holdNamespace starts a process in a new network namespace, and returns its ID.
func holdNamespace(t *testing.T) int {
	t.Helper()
	holder := exec.Command("cat")
	holder.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	input, err := holder.StdinPipe()
	must(t, err)
	must(t, holder.Start())
	t.Cleanup(func() {
		must(t, input.Close())
		must(t, holder.Wait())
	})
	output(t, "", "nsenter", "-t", strconv.Itoa(holder.Process.Pid), "-n", "ip", "link", "set", "lo", "up")
	return holder.Process.Pid
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }

func (s *site) write(name, content string) string {
	s.t.Helper()
	must(s.t, os.WriteFile(s.path(name), []byte(content), 0o600))
	return s.path(name)
}

// edit replaces a text in a file of the site.
func (s *site) edit(name, old, text string) {
	s.t.Helper()
	content, err := os.ReadFile(s.path(name))
	must(s.t, err)
	if !bytes.Contains(content, []byte(old)) {
		s.t.Fatalf("%s lacks %q", name, old)
	}
	s.write(name, strings.Replace(string(content), old, text, 1))
}

// answer is what a command has printed, and its exit status.
type answer struct {
	status         int
	stdout, stderr []byte
}

func (s *site) try(args ...string) answer {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	defer cancel()
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, s.cli, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.dir, &stdout, &stderr
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "FERMATA_COORDINATOR=" + s.coordinators, "FERMATA_CERTS=" + s.path("certs"),
		"FERMATA_REPOSITORY=" + s.path("repository"), "FERMATA_REPOSITORY_KEY_FILE=" + s.path("key"),
	}
	cmd.Env = append(cmd.Env, s.env...)
	if err := cmd.Run(); cmd.ProcessState == nil {
		s.t.Fatal(err)
	}
	return answer{status: cmd.ProcessState.ExitCode(), stdout: stdout.Bytes(), stderr: stderr.Bytes()}
}

// do runs a command that must succeed, and returns its output.
func (s *site) do(args ...string) []byte {
	s.t.Helper()
	a := s.try(args...)
	if a.status != 0 {
		s.t.Fatalf("%s: exit status %d: %s", lineOf(args), a.status, a.stderr)
	}
	return a.stdout
}

// ask runs a command that must succeed, and decodes its JSON.
func ask[T any](s *site, args ...string) (document T) {
	s.t.Helper()
	must(s.t, json.Unmarshal(s.do(append(args, "-o", "json")...), &document))
	return document
}

// run replaces the daemons whose binary differs, and waits until the coordinator has heard from both agents.
func (s *site) run(binaries map[string]string) {
	s.t.Helper()
	for _, name := range []string{head, standby, node1, node2} {
		if s.running[name] != binaries[name] {
			s.stop(name)
			s.start(name, binaries[name])
		}
	}
	type node struct {
		Alive    bool
		LastSeen time.Time `json:"last_seen"`
	}
	begun := time.Now()
	until(s.t, "both agents to register", func() bool {
		var list struct{ Nodes []node }
		silent := func(n node) bool { return !n.Alive || n.LastSeen.Before(begun) }
		return json.Unmarshal(s.try("node", "list", "-o", "json").stdout, &list) == nil &&
			len(list.Nodes) == 2 && !slices.ContainsFunc(list.Nodes, silent)
	})
}

func (s *site) start(name, binary string) {
	s.t.Helper()
	log, err := os.OpenFile(s.path(name+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(s.t, err)
	role := "agent"
	if name == head || name == standby {
		role = "coordinator"
	}
	cmd := exec.Command("nsenter", "-t", strconv.Itoa(s.network), "-n", binary, role, "--config", s.path(name+".yaml"))
	cmd.Stdout, cmd.Stderr = log, log
	must(s.t, cmd.Start())
	must(s.t, log.Close())
	s.daemons[name], s.running[name] = cmd, binary
}

// stop ends a daemon as a service manager does. Guests keep running.
func (s *site) stop(name string) {
	s.t.Helper()
	cmd := s.daemons[name]
	if cmd == nil {
		return
	}
	delete(s.daemons, name)
	must(s.t, cmd.Process.Signal(syscall.SIGTERM))
	if err := cmd.Wait(); err != nil {
		s.t.Errorf("stop %s: %v", name, err)
	}
}

// end kills the site's processes, and removes its files.
func (s *site) end(memory string) {
	for _, name := range []string{node1, node2, standby, head} {
		if s.t.Failed() && s.running[name] != "" {
			s.t.Logf("log of %s:\n%s", name, labrun.Tail(s.path(name+".log")))
		}
		s.stop(name)
	}
	must(s.t, labrun.Poll(context.Background(), patience, "guests and data planes to end", func() (bool, error) {
		processes, err := labrun.Using(s.dir)
		if err != nil {
			return false, err
		}
		processes = slices.DeleteFunc(processes, func(p labrun.Process) bool {
			return p.Name() != "fermata" && p.Name() != "exe" && !strings.HasPrefix(p.Name(), "qemu-")
		})
		for _, p := range processes {
			if err := labrun.Kill(p.PID); err != nil {
				return false, err
			}
		}
		return len(processes) == 0, nil
	}))
	must(s.t, os.RemoveAll(s.dir))
	must(s.t, os.RemoveAll(memory))
}

// until waits for a condition. It looks seldom, because each look starts processes, which slow the guests down.
func until(t *testing.T, what string, holds func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeoutCause(t.Context(), patience, fmt.Errorf("waited %s for %s", patience, what))
	defer cancel()
	must(t, wait.Backoff(ctx, 250*time.Millisecond, time.Second, func() (bool, error) { return holds(), nil }))
}
