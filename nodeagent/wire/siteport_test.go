package wire

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"fermata/internal/siteport"
	"fermata/nodeagent/admission"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/mustrun"
	"fermata/protocol/outside"
	"fermata/protocol/subnet"
)

// admit makes the guest one of job 7 of a user, and returns the job's directory, which is too long for an address.
func (r *gatewayRig) admit(uid int) string {
	r.Gateways.Jobs = admission.Dir(filepath.Join(r.t.TempDir(), strings.Repeat("long", 30)))
	dir := filepath.Join(string(r.Gateways.Jobs), "7")
	must(r.t, os.MkdirAll(dir, 0o755))
	must(r.t, os.WriteFile(filepath.Join(dir, "admission.json"), fmt.Appendf(nil, `{"id":"7","uid":%d}`, uid), 0o644))
	g := r.cluster.All()[0]
	g.Epoch, g.Spec.Job = 1, &api.Job{Id: "7", Uid: uint32(uid), Attempt: 1}
	return dir
}

// echoAtSite serves the site port until the test ends.
func echoAtSite(t *testing.T, dir string) net.Listener {
	l := siteport.Listen(dir)
	var server sync.WaitGroup
	server.Go(func() { echo(l) })
	t.Cleanup(func() {
		must(t, l.Close())
		server.Wait()
	})
	return l
}

func (r *gatewayRig) dialSite() (*gonet.TCPConn, error) {
	to := inGuest(fmt.Sprint("10.77.0.1:", siteport.Port))
	c, err := gonet.DialContextTCP(r.t.Context(), r.guest, to, ipv4.ProtocolNumber)
	if err == nil {
		r.t.Cleanup(func() { _ = c.Close() }) // the test may have done so
		err = c.SetDeadline(time.Now().Add(patience))
	}
	return c, err
}

func (r *gatewayRig) site() *gonet.TCPConn {
	r.t.Helper()
	c, err := r.dialSite()
	must(r.t, err)
	return c
}

func ping(c net.Conn) error {
	_, err := c.Write([]byte{1})
	if err == nil {
		_, err = io.ReadFull(c, make([]byte, 1))
	}
	return err
}

func TestSitePort_IsExemptFromPolicyAndFence(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{Outside: outside.Drop})
	r.fenced.Store(true)
	echoAtSite(t, r.admit(os.Getuid()))
	r.start()
	wantEcho(t, r.site(), 4<<20)
}

func TestSitePort_WaitsForAListenerThatLives(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	dir := r.admit(os.Getuid())
	r.start()
	early := r.site()
	first := echoAtSite(t, dir)
	wantEcho(t, early, 1)
	must(t, first.Close()) // it leaves a dead connection in the gateway
	between := r.site()
	echoAtSite(t, dir)
	wantEcho(t, between, 1)
}

// To the gateway of a new incarnation, the rig's guest is one that was restored with an open connection.
func TestSitePort_ResetsConnectionsOfAnEarlierGateway(t *testing.T) {
	for _, nat := range []bool{false, true} {
		t.Run(fmt.Sprint("nat=", nat), func(t *testing.T) {
			r := newGatewayRig(t, subnet.Network{NAT: nat})
			echoAtSite(t, r.admit(os.Getuid()))
			r.start()
			old := r.site()
			must(t, ping(old))
			pid := gateways(t)[0] // it neither says goodbye, nor gives up its socket
			must(t, syscall.Kill(pid, syscall.SIGSTOP))
			defer func() { must(t, syscall.Kill(pid, syscall.SIGKILL)) }()
			must(t, unix.Waitid(unix.P_PID, pid, nil, unix.WSTOPPED|unix.WNOWAIT, nil)) // its threads run on until then
			r.start()
			if err := ping(old); err == nil || !strings.Contains(err.Error(), "reset") {
				t.Errorf("the old connection: %v, want a reset", err)
			}
			wantEcho(t, r.site(), 1)
		})
	}
}

func TestSitePort_ServesEachNetwork(t *testing.T) {
	r := newGatewayRig(t, subnet.Network{})
	other := r.network
	other.Name = "other"
	must(t, r.cluster.Update(func(rec *journal.Cluster) { rec.Gateways = []subnet.Network{r.network, other} }))
	dir := r.admit(os.Getuid())
	echoAtSite(t, dir)
	r.start()
	wantEcho(t, r.site(), 1)
	if sockets, err := filepath.Glob(dir + "/*.site"); len(sockets) != 2 {
		t.Errorf("sockets %v, %v", sockets, err)
	}
}

func TestSitePort_RefusesOtherGuests(t *testing.T) {
	for name, change := range map[string]func(*api.GuestSpec){
		"of no job":       func(g *api.GuestSpec) { g.Job = nil },
		"of an ended job": func(g *api.GuestSpec) { g.Job.Id = "6" },
		"of another user": func(g *api.GuestSpec) { g.Job.Uid++ },
	} {
		t.Run(name, func(t *testing.T) {
			r := newGatewayRig(t, subnet.Network{})
			echoAtSite(t, r.admit(os.Getuid()))
			change(r.cluster.All()[0].Spec)
			r.start()
			if _, err := r.dialSite(); err == nil || !strings.Contains(err.Error(), "refused") {
				t.Errorf("connect: %v, want a refusal", err)
			}
		})
	}
}

func TestSitePort_BelongsToTheUserOfTheJob(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	const alice = 61001
	r := newGatewayRig(t, subnet.Network{})
	dir := r.admit(alice)
	r.start()
	sockets, _ := filepath.Glob(dir + "/*.site") // the pattern is valid
	if len(sockets) != 1 {
		t.Fatalf("sockets %v", sockets)
	}
	info, err := os.Stat(sockets[0])
	must(t, err)
	if uid := info.Sys().(*syscall.Stat_t).Uid; uid != alice || info.Mode() != fs.ModeSocket|0o600 {
		t.Errorf("the socket has owner %d and mode %s", uid, info.Mode())
	}
}

func TestSitePort_BoundsTheConnectionsOfACard(t *testing.T) {
	const share = 64
	r := newGatewayRig(t, subnet.Network{})
	echoAtSite(t, r.admit(os.Getuid()))
	r.start()
	for range share {
		must(t, ping(r.site()))
	}
	c, err := r.dialSite()
	if err == nil {
		err = ping(c)
	}
	if timeout, is := errors.AsType[net.Error](err); err == nil || is && timeout.Timeout() {
		t.Errorf("one more connection: %v, want a reset", err)
	}
}
