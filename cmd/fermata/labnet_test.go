package main

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// isolated runs the test again in network and mount namespaces of its own, and reports whether this is that run.
func isolated(t *testing.T) bool {
	t.Helper()
	mustrun.Need(t, mustrun.NetNS)
	const mark = "FERMATA_TEST_ISOLATED"
	if os.Getenv(mark) != "" {
		return true
	}
	cmd := exec.Command("unshare", "--net", "--mount", os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), mark+"=1")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	return false
}

// strangers gives this network the addresses of a lab. The function that it returns lists those that were dialled.
func strangers(t *testing.T) (dialled func() []string) {
	t.Helper()
	const script = "ip link set lo up; ip address add 10.99.0.1/32 dev lo; ip address add 10.99.0.11/32 dev lo"
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	var listeners []*net.TCPListener
	for _, addr := range []string{"10.99.0.1:7410", "10.99.0.1:7430", "10.99.0.11:7420"} {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() }) // nothing was sent
		listeners = append(listeners, l.(*net.TCPListener))
	}
	return func() (found []string) {
		for _, l := range listeners {
			raw, _ := l.SyscallConn() // it is open
			_ = raw.Control(func(fd uintptr) {
				for conn, _, err := syscall.Accept(int(fd)); err == nil; conn, _, err = syscall.Accept(int(fd)) {
					found = append(found, l.Addr().String())
					_ = syscall.Close(conn) // nothing was sent
				}
			})
		}
		return found
	}
}

func TestLab_ItsFilesDialNothingOutside(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	if !isolated(t) {
		return
	}
	dialled := strangers(t)
	t.Setenv(playProgram, "1")
	dir, err := os.MkdirTemp("", "lab") // short enough for sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // the test does so, too
	lab := exec.Command(os.Args[0], "lab", "--dir", dir, "--nodes", "1")
	if err := lab.Start(); err != nil {
		t.Fatal(err)
	}
	stop := func() {
		if lab.ProcessState == nil {
			if err := errors.Join(lab.Process.Signal(os.Interrupt), lab.Wait()); err != nil {
				t.Error(err)
			}
		}
	}
	t.Cleanup(stop)
	waittest.Until(t, time.Minute, "the node registers", func() bool {
		return strings.Contains(fermata(t, nil, "--lab", dir, "node", "list").stdout, "n1")
	})

	node, copies := filepath.Join(dir, "nodes/n1"), t.TempDir()
	agent, coordinator := node+"/agent.yaml", dir+"/coordinator/coordinator.yaml"
	const script = `cp "$0" "$2"; sed 's|embedded: .*|endpoints: [http://10.99.0.1:7430]|' "$1" >"$2/etcd.yaml"`
	if out, err := exec.Command("sh", "-ec", script, agent, coordinator, copies).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	want := func(text string, args ...string) []byte {
		t.Helper()
		said, _ := exec.Command("timeout", append([]string{"20", os.Args[0]}, args...)...).CombinedOutput()
		if !strings.Contains(string(said), text) {
			t.Errorf("%q does not say %q:\n%s", args, text, said)
		}
		if found := dialled(); len(found) > 0 {
			t.Errorf("%q has dialled %q outside the lab", args, found)
		}
		return said
	}
	const connected, refused = "connected to 10.99.0.1:7410", "is an address inside the lab"
	want(connected, "agent", "--check", "--config", copies+"/agent.yaml")
	want(connected, "doctor", "--no-guest", "--dir", node)
	want("serves only this machine", "agent", "--check", "--config", agent)
	want(`"ok": true`, "coordinator", "--check", "--config", coordinator, "-o", "json")
	want("n1", "node", "return", "--config", agent)
	want("nsenter -n -t $(cat "+node+"/agent.pid)", "agent", "--config", agent)
	want(refused, "coordinator", "--config", copies+"/etcd.yaml")
	want(refused, "node", "list", "--lab", dir, "--coordinator", "10.99.0.1:7410")
	want("", "job", "begin", "--job", "1", "--user", "nobody", "--config", agent)
	t.Setenv("FERMATA_JOBS_DIR", node+"/jobs")
	want(refused, "job", "checkpoint", "--job", "1")

	stop()
	want("start the lab with", "agent", "--check", "--config", agent)
	t.Setenv("FERMATA_LAB", dir)
	said := want(refused, "doctor", "--no-guest", "--dir", node)
	for _, row := range []string{`lab.repository +ok +` + dir, `lab.file-system .* at /`, `lab.locks +ok`, `lab.quota`} {
		if !regexp.MustCompile(row).Match(said) {
			t.Errorf("no row %q:\n%s", row, said)
		}
	}
	want(refused, "node", "leave", "--within", "1m", "--yes", "--config", agent)
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	want(refused, "coordinator", "--check", "--config", copies+"/etcd.yaml")
}
