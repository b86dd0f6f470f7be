package gateway

import (
	"io"
	"net"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"fermata/nodeagent/internal/gatewayctl"
)

func TestForwardedPort_IsTakenAgainOnlyAfterItsConnection(t *testing.T) {
	r := newRig(t, Config{Network: network("10.77.0.0/16", false, "g1")}, nil)
	service, err := gonet.ListenTCP(r.guest.Load().Stack, tcpip.FullAddress{Port: servicePort}, ipv4.ProtocolNumber)
	must(t, err)
	connect := func() (client stream, guest net.Conn, from string) {
		r.portTurn.Store(0)
		control := r.control()
		_, err := io.WriteString(control, gatewayctl.Forwarded)
		must(t, err)
		must(t, Dial(t.Context(), control, r.cfg.Network.Forwards[0].To))
		guest, err = service.Accept()
		must(t, err)
		return gatewayctl.NewConn(control), limited(t, guest), guest.RemoteAddr().String()
	}
	client, guest, first := connect()
	connect()
	wantPassage(t, guest, client)
	must(t, client.CloseWrite()) // which leaves the gateway in TIME-WAIT
	_, err = io.ReadAll(guest)
	must(t, err)
	must(t, guest.Close())
	_, err = io.ReadAll(client)
	must(t, err)
	if _, _, again := connect(); again != first {
		t.Errorf("the connection comes from %s, want %s", again, first)
	}
}
