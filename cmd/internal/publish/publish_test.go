package publish_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"fermata/cmd/internal/operatortest"
	"fermata/cmd/internal/publish"
	"fermata/cmd/internal/remote"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// The test binary is also the child of Open, a client, and an ordinary user's fermata.
func TestMain(m *testing.M) {
	var err error
	switch args := append(os.Args[1:], ""); args[0] {
	case publish.ApartVerb:
		err = publish.ApartMain(context.Background())
	case "client":
		err = errors.Join(exchange("127.0.0.1:80", 1), exchange(os.Getenv(remote.EnvCoordinator), 1))
		fmt.Print(os.Geteuid())
	case "apart":
		err = runApart(args[1], args[2])
	default:
		m.Run()
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// listen serves a port of loopback, which is also one of the guests.
func listen(t *testing.T, serve func(net.Conn)) *net.TCPAddr {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { must(t, l.Close()) })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				serve(c)
				_ = c.Close()
			}()
		}
	}()
	return l.Addr().(*net.TCPAddr)
}

// answerAtTheEnd greets, and repeats its input when that has ended. The client notices errors.
func answerAtTheEnd(c net.Conn) {
	_, _ = c.Write([]byte{'!'})
	all, _ := io.ReadAll(c)
	_, _ = c.Write(all)
}

func greeted(address string) (net.Conn, error) {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	if err = c.SetDeadline(time.Now().Add(time.Minute)); err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func finish(c net.Conn, size int) error {
	sent := bytes.Repeat([]byte("0123456"), size)
	_, err := c.Write(sent)
	err = errors.Join(err, c.(*net.TCPConn).CloseWrite())
	got, readErr := io.ReadAll(c)
	if err = errors.Join(err, readErr, c.Close()); err == nil && !bytes.Equal(got, sent) {
		return fmt.Errorf("got %d bytes back, not the %d that were sent", len(got), len(sent))
	}
	return err
}

func exchange(address string, size int) error {
	c, err := greeted(address)
	if err != nil {
		return err
	}
	return finish(c, size)
}

func dial(ctx context.Context, address string) (*remote.Conn, error) {
	return remote.Dial(ctx, remote.Target{Addresses: []string{address}, Plaintext: true})
}

// newConfig has a free port for each of the guests a and b.
func newConfig(t *testing.T) (publish.Config, *operatortest.Guests) {
	server, guests := operatortest.WithGuests(t)
	conn, err := dial(t.Context(), server.Address)
	must(t, err)
	t.Cleanup(func() { must(t, conn.Close()) })
	target := uint16(listen(t, answerAtTheEnd).Port)
	return publish.Config{
		Operator: conn, Cluster: "demo", Ports: []publish.Port{{Guest: "a", Target: target}, {Guest: "b", Target: target}},
		Coordinators: []string{server.Address}, Failed: func(err error) { t.Error(err) },
	}, guests
}

func open(t *testing.T, cfg publish.Config) *publish.Ports {
	t.Helper()
	ports, err := publish.Open(t.Context(), cfg)
	must(t, err)
	t.Cleanup(func() { must(t, ports.Close()) })
	return ports
}

func TestPorts_CarryManyHalfClosedConnectionsOnLoopback(t *testing.T) {
	cfg, _ := newConfig(t)
	ports, hosts := open(t, cfg), []string{"127.0.0.1"}
	if l, err := net.Listen("tcp", "[::1]:0"); err == nil && l.Close() == nil {
		hosts = append(hosts, "[::1]")
	}
	number := ports.Bound()[0].Published
	if err := exchange(fmt.Sprint("127.0.0.2:", number), 1); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("at another address: %v", err)
	}
	clients := make([]net.Conn, 200)
	for i := range clients {
		var err error
		clients[i], err = greeted(fmt.Sprint(hosts[i%len(hosts)], ":", number))
		must(t, err)
	}
	connected := time.Now()
	var all sync.WaitGroup
	for i, c := range clients {
		all.Go(func() {
			if err := finish(c, i*i); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if first, last := ports.Activity(); ports.Connections() != 200 || first.IsZero() || first.After(connected) ||
		last.Before(connected) {
		t.Errorf("%d connections from %s to %s", ports.Connections(), first, last)
	}
}

func TestPorts_EndConnectionsAsTheirGuestsDo(t *testing.T) {
	cfg, guests := newConfig(t)
	ports := open(t, cfg)
	a, b := ports.Bound()[0].Local(), ports.Bound()[1].Local()
	guests.Refuse("a", 1)
	if _, err := greeted(a); !errors.Is(err, io.EOF) || ports.Connections() != 0 {
		t.Errorf("a refusal gives %v and %d connections, want an ordinary end and none", err, ports.Connections())
	}
	wantResetBy := func(end func()) {
		c, err := greeted(a)
		must(t, err)
		end()
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("%v, want a reset", err)
		}
		must(t, c.Close())
	}
	wantResetBy(guests.RollBack)
	spared, err := greeted(b)
	must(t, err)
	wantResetBy(func() { ports.Reset("a") })
	must(t, finish(spared, 1))
	wantResetBy(func() { must(t, ports.Close()) })
}

func TestOpen_RefusesAPortOnlyWhileItIsInUse(t *testing.T) {
	cfg, _ := newConfig(t)
	cfg.Ports[1].Protocol = publish.UDP
	first := open(t, cfg)
	cfg.Ports = first.Bound()
	local := cfg.Ports[0].Local()
	must(t, exchange(local, 1))
	_, err := publish.Open(t.Context(), cfg)
	if fault.ClassOf(err) != fault.Exists || !strings.Contains(err.Error(), "of a: "+local+" is in use") {
		t.Errorf("got %v", err)
	}
	must(t, first.Close())
	open(t, cfg)
	must(t, exchange(local, 1))
}

// runApart publishes port 80 twice at a time, and runs a client at each. The service also stands for a coordinator.
func runApart(coordinator, service string) (err error) {
	conn, err := dial(context.Background(), coordinator)
	if err != nil {
		return err
	}
	for range 2 {
		ports, openErr := publish.Open(context.Background(), publish.Config{
			Operator: conn, Cluster: "demo", Apart: true, Coordinators: []string{service},
			Ports: []publish.Port{{Guest: "a", Published: 80, Target: netip.MustParseAddrPort(service).Port()}},
		})
		if openErr != nil {
			return openErr
		}
		defer func() { err = errors.Join(err, ports.Close()) }()
		client := exec.Command(os.Args[0], "client")
		client.Stdout, client.Stderr = os.Stdout, os.Stderr
		if err := errors.Join(ports.Start(client), client.Wait()); err != nil {
			return err
		}
		fmt.Print(":", ports.Connections(), " ")
	}
	return nil
}

func TestOpen_Apart(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS)
	cfg, _ := newConfig(t)
	// Another user can reach neither the socket of the coordinator nor the path of this binary.
	coordinator := listen(t, func(c net.Conn) { relay(c, cfg.Coordinators[0]) })
	self, err := os.Open("/proc/self/exe")
	must(t, err)
	defer func() { must(t, self.Close()) }()
	for _, id := range []uint32{0, 4242} {
		as := &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: id, Gid: id}}
		probe := exec.Command("unshare", "--map-root-user", "--net", "ip", "link", "set", "lo", "up")
		want := fmt.Sprintf("%d:1 %[1]d:1 ", id)
		if probe.SysProcAttr = as; id != 0 && probe.Run() != nil {
			want = "allows user namespaces"
		}
		cmd := exec.Command("/proc/self/fd/4", "apart", coordinator.String(), fmt.Sprint("127.0.0.1:", cfg.Ports[0].Target))
		cmd.SysProcAttr, cmd.ExtraFiles = as, []*os.File{nil, self}
		if said, err := cmd.CombinedOutput(); !strings.Contains(string(said), want) {
			t.Errorf("user %d: %s (%v), want %s", id, said, err, want)
		}
	}
}

// The service repeats the bytes of each call, and so its datagrams.
func TestPorts_AnswerEachClientOfUDP(t *testing.T) {
	cfg, _ := newConfig(t)
	echo := listen(t, func(c net.Conn) { _, _ = io.Copy(c, c) })
	cfg.Ports = []publish.Port{{Guest: "a", Target: uint16(echo.Port), Protocol: publish.UDP}}
	ports, buf := open(t, cfg), make([]byte, 1<<16)
	clients := make([]net.Conn, 260) // more than have a call at a time
	for i := range len(clients) + 2 {
		if i < len(clients) {
			c, err := net.Dial("udp", ports.Bound()[0].Local())
			must(t, err)
			t.Cleanup(func() { must(t, c.Close()) })
			clients[i] = c
		}
		c, sent := clients[i%len(clients)], bytes.Repeat([]byte{byte(i)}, 200*i)
		_, err := c.Write(sent)
		must(t, errors.Join(err, c.SetDeadline(time.Now().Add(time.Minute))))
		if n, err := c.Read(buf); err != nil || !bytes.Equal(buf[:n], sent) {
			t.Fatalf("client %d has got %d bytes, %v", i, n, err)
		}
	}
}

func TestPorts_ReportALostCoordinatorButNoResetOfAGuest(t *testing.T) {
	cfg, _ := newConfig(t)
	failures := make(chan error, 2)
	cfg.Failed = func(err error) { failures <- err }
	cfg.Ports[1].Target = uint16(listen(t, func(c net.Conn) {
		_, _ = c.Write([]byte{'!'})
		_, _ = c.Read(make([]byte, 1))
		_ = c.(*net.TCPConn).SetLinger(0)
	}).Port)
	ways := make(chan net.Conn, 1)
	conn, err := dial(t.Context(), listen(t, func(c net.Conn) {
		ways <- c
		relay(c, cfg.Coordinators[0])
	}).String())
	must(t, err)
	defer func() { must(t, conn.Close()) }()
	cfg.Operator = conn
	ports := open(t, cfg)
	if exchange(ports.Bound()[1].Local(), 1) == nil {
		t.Error("the guest's reset is lost")
	}
	c, err := greeted(ports.Bound()[0].Local())
	must(t, err)
	must(t, (<-ways).Close())
	waittest.Until(t, time.Minute, "a failure", func() bool { return len(failures) > 0 })
	if err := <-failures; !strings.Contains(err.Error(), " of a: ") {
		t.Errorf("got %v", err)
	}
	must(t, c.Close())
}

func relay(c net.Conn, coordinator string) {
	if server, err := net.Dial("unix", strings.TrimPrefix(coordinator, "unix:")); err == nil {
		go func() { _, _ = io.Copy(c, server) }()
		_, _ = io.Copy(server, c)
		_ = server.Close()
	}
}
