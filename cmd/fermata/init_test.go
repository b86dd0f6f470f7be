package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/nodeagent"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// machineDir is the configuration directory of a machine that "init" has set up.
type machineDir string

func (m machineDir) file(name string) string { return filepath.Join(string(m), name) }

// edit replaces text in a configuration file.
func (m machineDir) edit(t *testing.T, name string, oldNew ...string) {
	t.Helper()
	data, err := os.ReadFile(m.file(name))
	if err == nil {
		err = os.WriteFile(m.file(name), []byte(strings.NewReplacer(oldNew...).Replace(string(data))), 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// confine moves the directories of the daemons to those of the test.
func (m machineDir) confine(t *testing.T, files ...string) {
	t.Helper()
	memory, err := os.MkdirTemp("/dev/shm", "fermata-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(memory); err != nil {
			t.Error(err)
		}
	})
	for _, name := range files {
		m.edit(t, name, "/var/lib/fermata", m.file("state"), "/dev/shm/fermata", memory+"/m",
			"allowed_paths:", "cgroup: none\njobs_dir: "+m.file("jobs")+"\nallowed_paths:")
	}
}

// start runs a daemon until the test ends. By then, its log must contain the text logs.
func (m machineDir) start(t *testing.T, daemon, logs string) {
	t.Helper()
	var log bytes.Buffer
	cmd := exec.Command(os.Args[0], daemon, "--config", m.file(daemon+".yaml"))
	cmd.Env, cmd.Stderr, cmd.WaitDelay = append(os.Environ(), playProgram+"=1"), &log, time.Minute
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		err := errors.Join(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait())
		if daemon == "agent" {
			err = errors.Join(err, nodeagent.EndHelpers(context.Background(), m.file("state")))
		}
		if err != nil || t.Failed() || !strings.Contains(log.String(), logs) {
			t.Errorf("%s of %s: %v\n%s", daemon, m, err, &log)
		}
	})
}

// initHead sets up a head node on an address of its own, so that the usual ports are free.
func initHead(t *testing.T) (head machineDir, subnet string) {
	t.Helper()
	top, err := os.MkdirTemp("", "init") // short enough for the paths of sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(top); err != nil {
			t.Error(err)
		}
	})
	head, subnet = machineDir(top+"/head"), fmt.Sprintf("127.%d.%d.", 1+rand.N(250), rand.N(250))
	succeeds(t, nil, "init", "--dir", string(head), "--repository", top+"/repo", "--name", "head",
		"--address", subnet+"1", "--encrypt")
	return head, subnet
}

func TestInit_MakesAnInstallationThatRuns(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.Root)
	head, subnet := initHead(t)
	node, tar := head+"2", head.file("n2.tar")
	succeeds(t, nil, "init", "bundle", "n2", "--dir", string(head), "--address", subnet+"2", "--out", tar)
	succeeds(t, nil, "init", "join", tar, "--dir", string(node), "-o", "json")
	succeeds(t, nil, "certs", "renew", "--dir", string(head), "--authority")
	if got := succeeds(t, nil, "certs", "renew", "--dir", string(head), "--all"); strings.Count(got, "yes") != 3 {
		t.Errorf("want three renewals:\n%s", got)
	}
	if r := fermata(t, nil, "certs", "renew", "--dir", string(node), "--all"); !strings.Contains(r.stderr, "init bundle") {
		t.Errorf("renewal without the authority: %+v", r)
	}
	head.confine(t, "coordinator.yaml", "agent.yaml")
	node.confine(t, "agent.yaml")
	head.edit(t, "coordinator.yaml", "listen: [", "listen: [unix:"+head.file("run/new/c.sock")+", ",
		"etcd:", "fence: {command: [/no/fence]}\netcd:")
	head.start(t, "coordinator", "fence: /no/fence: no such file")
	head.start(t, "agent", "")
	node.edit(t, "agent.yaml", "cgroup:", "memory_mib: 999999999\ncgroup:")
	node.start(t, "agent", "memory_mib is 999999999, but this machine has")

	t.Setenv("FERMATA_CERTS", string(head))
	waittest.Until(t, time.Minute, "both nodes are alive", func() bool {
		return strings.Count(fermata(t, nil, "node", "list", "--coordinator", subnet+"1:7410").stdout, " alive ") == 2
	})
	head.edit(t, "coordinator.yaml", "/no/fence", "/bin/true")
	checkBesideDaemons(t, head, subnet)
}

func TestRepoCreate_NamesTheCause(t *testing.T) {
	dir := t.TempDir()
	if got := succeeds(t, nil, "repo", "create", dir+"/r"); !strings.Contains(got, "created repository "+dir+"/r") {
		t.Errorf("output %q", got)
	}
	r := fermata(t, nil, "repo", "create", dir+"/a/r")
	if r.status != fault.NotFound.ExitCode() || !strings.Contains(r.stderr, dir+"/a does not exist") {
		t.Errorf("missing parent: %+v", r)
	}

	if err := os.Chmod(dir, 0o555); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/proc/self/exe", "repo", "create", dir+"/s")
	cmd.Env, cmd.Dir = append(os.Environ(), playProgram+"=1"), "/"
	if os.Geteuid() == 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 65534}}
	}
	said, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != fault.Denied.ExitCode() || !strings.Contains(string(said), "is not writable") {
		t.Errorf("parent without permission: %v: %s", err, said)
	}
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
}
