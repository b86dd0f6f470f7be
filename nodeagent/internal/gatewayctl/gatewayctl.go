// Package gatewayctl is what agents and gateways say on a control socket beyond a plain dial. Either may be the older.
//
// The first bytes of the agent choose what a connection is for:
//
//   - None, and the end of its output: the gateway answers with a Report. One of release 78b78aa6 just closes.
//   - An address and a port: a plain dial; see gateway.Dial. It cannot carry a reset.
//   - Framed, and then a plain dial: once that has succeeded, both sides speak through a Conn. An agent asks for it
//     only if the Report offers it, because an older gateway would try to connect to 0.0.0.0.
//   - Forwarded or Datagrams: like Framed, if the Report offers them.
package gatewayctl

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/netip"

	"fermata/protocol/wait"
)

// Framed is as long as an address and a port, but no guest has them.
const Framed = "\x00\x00\x00\x00\x00\x00"

// These take the place of Framed for a port of an operator's machine; see package hostport.
const (
	Forwarded = "\x00\x00\x00\x00\x01\x00"
	Datagrams = "\x00\x00\x00\x00\x02\x00" // for UDP; the Conn carries a datagrams.Stream
)

// maxReportBytes has room for all counts of more than 5,000 cards on one node.
const maxReportBytes = 1 << 20

// Refusals counts what a gateway has denied one card, by the reason.
type Refusals struct {
	NotAllowed uint64 `json:"not_allowed,omitempty"` // connections and datagrams to what nat_allow does not list
	TCPLimit   uint64 `json:"tcp_limit,omitempty"`   // connections beyond the card's share
	UDPLimit   uint64 `json:"udp_limit,omitempty"`   // flows that have had to make room for a newer one
	DNSLimit   uint64 `json:"dns_limit,omitempty"`   // questions and connections beyond the card's share
	NoSocket   uint64 `json:"no_socket,omitempty"`   // connections and datagrams for which the node had no socket
}

// ByReason returns the counts by the names that operators see.
func (r Refusals) ByReason() map[string]uint64 {
	return map[string]uint64{
		"not-allowed": r.NotAllowed, "tcp-limit": r.TCPLimit, "udp-limit": r.UDPLimit, "dns-limit": r.DNSLimit,
		"no-socket": r.NoSocket,
	}
}

// Report is what a gateway says about itself. Fields may be added, but never changed.
type Report struct {
	Frames   bool                    `json:"frames"`             // it understands Framed
	Refusals map[netip.Addr]Refusals `json:"refusals,omitempty"` // since its start, for the cards that have any

	Forwards bool `json:"forwards,omitempty"` // it understands Forwarded and Datagrams
}

// Ask uses up a new connection to get the gateway's Report, which is empty if the gateway is too old for one.
func Ask(ctx context.Context, control *net.UnixConn) (r Report, err error) {
	var text []byte
	err = wait.ForIO(ctx, control.SetDeadline, func() (err error) {
		if err = control.CloseWrite(); err == nil {
			text, err = io.ReadAll(io.LimitReader(control, maxReportBytes))
		}
		return err
	})
	if err == nil && len(text) > 0 {
		err = json.Unmarshal(text, &r)
	}
	if err != nil {
		return Report{}, fmt.Errorf("ask the gateway: %w", err)
	}
	return r, nil
}
