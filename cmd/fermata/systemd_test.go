package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/imageio/repository"
	"fermata/nodeagent"
	"fermata/protocol/mustrun"
)

// TestDaemons_NotifySystemd starts each daemon without the machines that it needs. It must report its start all the
// same, say what it waits for, feed the watchdog, and keep the socket from its children.
func TestDaemons_NotifySystemd(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	dir, err := os.MkdirTemp("", "notify") // the paths of sockets must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if _, err := repository.Create(t.Context(), repository.Config{Dir: dir + "/repository"}); err != nil {
		t.Fatal(err)
	}
	for daemon, c := range map[string]struct{ settings, status string }{
		"agent": {
			"name: n1\nlisten: 127.0.0.1:0\nfabric_listen: 127.0.0.1:0\nstate_dir: DIR/state\nmemory_dir: DIR/memory\n" +
				"cgroup: none\ncoordinators: [\"unix:DIR/nobody.sock\"]\n",
			"STATUS=no lease",
		},
		"coordinator": {
			"listen: [\"unix:DIR/c.sock\"]\netcd: {endpoints: [\"unix://DIR/nobody.sock\"]}\n", "STATUS=find the leader",
		},
	} {
		t.Run(daemon, func(t *testing.T) {
			t.Parallel()
			file, socket := filepath.Join(dir, daemon+".yaml"), filepath.Join(dir, daemon+".notify")
			text := strings.ReplaceAll("plaintext: true\nrepository: DIR/repository\n"+c.settings, "DIR", dir)
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			systemd, err := net.ListenPacket("unixgram", socket)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = systemd.Close() }()
			cmd := exec.Command(os.Args[0], daemon, "--config", file)
			cmd.Env = append(os.Environ(), playProgram+"=1", "NOTIFY_SOCKET="+socket, "WATCHDOG_USEC=400000")
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			defer func() {
				_, _ = cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()
				if daemon == "agent" {
					_ = nodeagent.EndHelpers(t.Context(), dir+"/state") // they have ended unless the test has failed
				}
			}()
			awaitMessage(t, systemd, "READY=1")
			awaitMessage(t, systemd, "WATCHDOG=1\n"+c.status)
			if daemon == "agent" {
				wantNoSocket(t, cmd.Process.Pid)
			}
		})
	}
}

func awaitMessage(t *testing.T, systemd net.PacketConn, want string) {
	t.Helper()
	_ = systemd.SetReadDeadline(time.Now().Add(2 * time.Minute))
	for last := []byte{}; !bytes.Contains(last, []byte(want)); {
		buffer := make([]byte, 1024)
		n, _, err := systemd.ReadFrom(buffer)
		if err != nil {
			t.Fatalf("no message with %q: %v; the last one was %q", want, err, last)
		}
		last = buffer[:n]
	}
}

// wantNoSocket checks the environment of the children of a process.
func wantNoSocket(t *testing.T, parent int) {
	t.Helper()
	files, _ := fs.Glob(os.DirFS("/proc"), "[0-9]*/status")
	children := 0
	for _, file := range files {
		status, _ := os.ReadFile("/proc/" + file) // the process may have ended
		if !bytes.Contains(status, []byte("\nPPid:\t"+strconv.Itoa(parent)+"\n")) {
			continue
		}
		children++
		environment, _ := os.ReadFile(fmt.Sprintf("/proc/%s/environ", filepath.Dir(file)))
		if bytes.Contains(environment, []byte("NOTIFY_SOCKET=")) || bytes.Contains(environment, []byte("WATCHDOG_USEC=")) {
			t.Errorf("process %s has inherited systemd's variables", filepath.Dir(file))
		}
	}
	if children == 0 {
		t.Error("the agent has no child, not even its watchdog")
	}
}
