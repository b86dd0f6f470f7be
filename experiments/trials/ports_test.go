package trials

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"fermata/internal/machinetest"
	"fermata/protocol/fault"
	"fermata/protocol/wait/waittest"
)

// openPorts is what commands print about published ports.
type openPorts struct {
	PID   int
	Ports []struct{ Local string }
}

// echoes sends a word to a port, ends the input, and wants the word back in time.
func echoes(address string, within time.Duration) error {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	_, err = io.WriteString(c, "word")
	err = errors.Join(err, c.(*net.TCPConn).CloseWrite(), c.SetDeadline(time.Now().Add(within)))
	got, readErr := io.ReadAll(c)
	if err = errors.Join(err, readErr, c.Close()); err == nil && string(got) != "word" {
		return fmt.Errorf("%s has answered %q", address, got)
	}
	return err
}

func TestPorts_AreOpenWhileTheirClusterRuns(t *testing.T) {
	r := newContainerRig(t, 1)
	r.writeImage("")
	fixed := machinetest.Address(t)
	host, number, err := net.SplitHostPort(fixed)
	r.check(err)
	file := r.writeForAll("cluster.yaml", fmt.Appendf(nil, `{name: trial, guests: [{
  name: g1, memory: 160MiB, accel: tcg, cmdline: %q, nics: [{network: lan, address: 10.77.0.2, aliases: [My_db.test]}],
  container: {image: image, command: [/usr/bin/busybox, nc, -ll, -p, "7", -e, /usr/bin/busybox, cat],
    ports: [{host_ip: %s, published: %s, target: 7}, {target: 7}]}}], networks: [{name: lan, gateway: true}]}`,
		quickBoot, host, number))
	var open openPorts
	r.must(&open, "up", "-f", file, "-o", "json")
	if len(open.Ports) != 2 || open.Ports[0].Local != fixed {
		t.Fatalf("the ports are %v", open)
	}
	free := open.Ports[1].Local
	r.wantOf("trial/g1", "until netstat -ltn | grep -q ':7 '; do sleep 0.1; done", 0, "")
	r.check(echoes(fixed, time.Minute))
	r.refused(fault.Exists, []string{fixed + " is in use", "--ports free"}, "up", "second", "-f", file)
	r.refused(fault.NotFound, nil, "cluster", "show", "second")
	r.checkpoint()

	r.must(nil, "inject", r.cluster, "partition", "--guests", "g1", "--to", "host", "--for", "1h")
	if err := echoes(free, 300*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("during a partition: %v, want silence", err)
	}
	r.wantOf("trial/g1", "nslookup -type=a my_db.test", 0, `Address: 10\.77\.0\.2\n`)
	waittest.Until(t, time.Minute, "a hit", func() bool {
		var listed struct{ Faults []struct{ Hits int } }
		r.must(&listed, "inject", "list", r.cluster, "-o", "json")
		return listed.Faults[0].Hits > 0
	})
	r.must(nil, "rollback", r.cluster)
	r.check(echoes(free, time.Minute))

	r.must(nil, "down", r.cluster)
	if err := echoes(fixed, time.Minute); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("after down: %v, want a refusal", err)
	}
	r.must(nil, "restart", r.cluster)
	r.check(echoes(fixed, time.Minute))
	r.wantOf("trial/g1", "nslookup -type=a my_db.test", 0, `Address: 10\.77\.0\.2\n`)

	r.must(&open, "cluster", "ports", r.cluster, "-o", "json")
	runs := func() bool {
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", open.PID))
		return len(line) > 0
	}
	if !runs() {
		t.Fatalf("there is no process %d", open.PID)
	}
	r.check(r.End())
	waittest.Until(t, time.Minute, "the keeper to end with its lab", func() bool { return !runs() })
}
