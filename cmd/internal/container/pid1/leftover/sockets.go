package leftover

import (
	"encoding/binary"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

const (
	closing = 1<<netlink.TCP_FIN_WAIT1 | 1<<netlink.TCP_FIN_WAIT2 | 1<<netlink.TCP_TIME_WAIT | 1<<netlink.TCP_LAST_ACK |
		1<<netlink.TCP_CLOSING
	loginPort = 22

	// The places in struct inet_diag_msg (sock_diag(7)). The ID of a socket begins with its own port.
	idAt, idBytes, inodeAt, messageBytes = 4, 48, 68, 72
)

// abortOrphans ends the TCP connections that no process has any more. For a minute, they would keep a program without
// SO_REUSEADDR from listening on its port again.
func abortOrphans(family byte) {
	ask := func(command, flags int, id []byte) [][]byte {
		request := nl.NewNetlinkRequest(command, flags)
		request.AddRawData(append(binary.NativeEndian.AppendUint32([]byte{family, unix.IPPROTO_TCP, 0, 0}, closing), id...))
		answers, _ := request.Execute(unix.NETLINK_SOCK_DIAG, 0)
		return answers
	}
	for _, m := range ask(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP, make([]byte, idBytes)) {
		orphan := len(m) >= messageBytes && binary.NativeEndian.Uint32(m[inodeAt:]) == 0
		if orphan && binary.BigEndian.Uint16(m[idAt:]) != loginPort {
			ask(nl.SOCK_DESTROY, unix.NLM_F_ACK, m[idAt:][:idBytes])
		}
	}
}
