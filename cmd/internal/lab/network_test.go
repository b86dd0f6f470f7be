package lab

import (
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netns"

	"fermata/protocol/mustrun"
	"fermata/protocol/thread"
)

// TestUnderlay_NodesReachEachOther runs the test binary again in a new network namespace, so
// that the host's namespace does not change.
func TestUnderlay_NodesReachEachOther(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS)
	if !inOwnNamespace() {
		cmd := exec.Command("unshare", "--net", os.Args[0], "-test.run=^TestUnderlay_NodesReachEachOther$", "-test.v")
		cmd.Env = append(os.Environ(), namespaceMark+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	u, err := newUnderlay(false)
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	a, err := u.addHost("node1", nodeAddress(0))
	if err != nil {
		t.Fatal(err)
	}
	b, err := u.addHost("node2", nodeAddress(1))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []host{a, b} {
		cmd := exec.Command("ip", "-4", "-o", "addr", "show", "eth0")
		var out strings.Builder
		cmd.Stdout = &out
		if err := startIn(want.ns, cmd); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(out.String(), want.addr.String()+"/24") {
			t.Errorf("node namespace shows %q, want %s", out.String(), want.addr)
		}
	}
	// Node 1 connects to node 2 over the bridge. A socket belongs to the namespace of the
	// thread that creates it.
	var l net.Listener
	err = thread.Throwaway(func() error {
		if err := netns.Set(b.ns); err != nil {
			return err
		}
		l, err = net.Listen("tcp", b.addr.String()+":0")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	heard := make(chan string, 1)
	go func() {
		c, err := l.Accept()
		if err != nil {
			heard <- err.Error()
			return
		}
		defer c.Close()
		b, _ := io.ReadAll(c)
		heard <- string(b)
	}()
	err = thread.Throwaway(func() error {
		if err := netns.Set(a.ns); err != nil {
			return err
		}
		c, err := net.DialTimeout("tcp", l.Addr().String(), 5*time.Second)
		if err != nil {
			return err
		}
		_, err = io.WriteString(c, "hello")
		return errors.Join(err, c.Close())
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := <-heard; got != "hello" {
		t.Errorf("node 2 received %q, want hello", got)
	}
}
