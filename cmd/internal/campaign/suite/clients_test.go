package suite_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"

	"fermata/cmd/internal/campaign/suite"
	"fermata/protocol/mustrun"
)

// causeOf returns what the output of a failed command is taken for.
func causeOf(t *testing.T, said string) suite.Cause {
	dir := t.TempDir()
	run := suite.Run{Dir: dir, JUnit: filepath.Join(dir, "absent.xml")}
	return run.End(1, said).Failures[0].Cause
}

func wantCause(t *testing.T, want suite.Cause, said string) {
	t.Helper()
	if got := causeOf(t, said); got != want {
		t.Errorf("cause %s, want %s, of: %s", marks[got], marks[want], said)
	}
}

// wantOutage checks that a client's error is an outage, but no longer with a finding in any place.
func wantOutage(t *testing.T, said string) {
	t.Helper()
	wantCause(t, suite.Outage, said)
	wantCause(t, suite.Mixed, "replicas diverged\n"+said)
	if strings.HasPrefix(said, "Traceback") { // a test has no say in that
		return
	}
	words := strings.Fields(said)
	for i := range len(words) + 1 {
		for _, finding := range []string{"vanished", "diverged:", "(丢失)"} {
			spoilt := strings.Join(slices.Insert(slices.Clone(words), i, finding), " ")
			if causeOf(t, spoilt) == suite.Outage {
				t.Errorf("an outage: %s", spoilt)
			}
		}
	}
}

// troubledServer returns its port. It reads a request, calls trouble, and hangs up. Without trouble, it is down.
func troubledServer(t *testing.T, trouble func(*net.TCPConn)) string {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 76)}) // no other test takes a port there
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	if trouble == nil {
		_ = l.Close()
	}
	go func() {
		for {
			c, err := l.AcceptTCP()
			if err != nil {
				return
			}
			go func() {
				_, _ = c.Read(make([]byte, 4096))
				trouble(c)
				_ = c.Close()
			}()
		}
	}()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	return port
}

func TestCause_OfRealClients(t *testing.T) {
	mustrun.Need(t, mustrun.Python)
	const patience = 200 * time.Millisecond
	for name, trouble := range map[string]func(*net.TCPConn){
		"down":     nil,
		"hangs up": func(*net.TCPConn) {},
		"resets":   func(c *net.TCPConn) { _ = c.SetLinger(0) },
		"silent":   func(c *net.TCPConn) { _, _ = io.Copy(io.Discard, c) },
	} {
		t.Run(name, func(t *testing.T) {
			port := troubledServer(t, trouble)
			for _, client := range []string{
				`/usr/bin/python3 -c "import urllib.request as r; r.urlopen('http://$0:$1', timeout=.2)"`,
				`/usr/bin/python3 -c "import redis; redis.Redis('$0', $1, socket_timeout=.2).ping()"`,
				`curl -sS -m 0.2 http://$0:$1`,
			} {
				cmd := exec.CommandContext(t.Context(), "sh", "-c", client, "127.0.0.76", port)
				cmd.Env = []string{"PATH=/usr/bin"} // without proxies
				said, _ := cmd.CombinedOutput()
				wantOutage(t, string(said))
			}
			_, err := (&http.Client{Timeout: patience}).Get("http://127.0.0.76:" + port)
			wantOutage(t, "read account 17: "+err.Error())

			conn, err := grpc.NewClient("127.0.0.76:"+port, grpc.WithTransportCredentials(insecure.NewCredentials()))
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = conn.Close() }()
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			_, err = grpc_health_v1.NewHealthClient(conn).Check(ctx, &grpc_health_v1.HealthCheckRequest{})
			wantOutage(t, err.Error())
		})
	}
}

func TestCause_OwnWordsAreNoOutage(t *testing.T) {
	for _, said := range []string{
		"balance is 4 after reconnect",
		"the account vanished after a timeout",
		"the order vanished after a broken pipe",
		"connection refused, yet the order was stored",
		"timed out waiting for the order to appear",
		"the primary is not leader of its own term",
		"balance is 4; last error: connection refused",
		"lost acknowledged write k7 (last error: i/o timeout)",
		"write 17 was acknowledged and is gone: connection refused",
		"replicas diverged: context deadline exceeded",
		"corrupt record 7: unexpected EOF",
		"bank.LostWrite: key 7: timed out",
		`failed on teardown with "RuntimeError: order gone: Connection refused"`,
		"requests.exceptions.HTTPError: 500 Server Error: Internal Server Error",
		"RuntimeError: no order after: ConnectionError",
		"TimeoutError: 3 orders are missing",
		"tests.bank.BalanceAfterConnectionError: 4",
		"sqlite3.OperationalError: no such table: orders",
		"Error: replicas diverged: i/o timeout",
		"checksum failed: unexpected EOF",
		"write 17 vanished: connection refused",
		"bank.LostWriteError: key 7: timed out",
		"org.apache.bank.LostAfterTimeoutException: 7",
		"VerifyChecksum(): unexpected EOF",
		"ConnectionError: 3 orders are missing",
		"timed out",
		"get 4 != 5: i/o timeout",
	} {
		wantCause(t, suite.Mixed, said)
	}
}
