package setup

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"fermata/protocol/address"
)

// identityKeys are the settings for which setNode, setCoordinator and setCertificate give each machine its own value.
var identityKeys = []string{"name", "listen", "advertise", "fabric_listen", "fabric_advertise", "certificate", "key"}

// transfer is the way of settings from the head node to another machine. Its fields are their hosts.
type transfer struct{ head, node string }

// adapt translates or removes the settings with these keys, which describe the head node. It returns sentences that
// say so, and that are the same for all nodes with the same kind of address.
func (t transfer) adapt(s settings, file string, keys []string) (notes []string) {
	var removed []string
	for _, key := range keys {
		parent, last := s.parentOf(key)
		old := parent.get(last).Value
		if slices.Contains(identityKeys, key) || parent.index(last) < 0 || parent.get(last).Tag == "!!null" {
			continue
		}
		switch value := t.translate(key, old); value {
		case "":
			parent.remove(last)
			removed = append(removed, key)
		case old:
		default:
			parent.set(last, value, "")
			notes = append(notes, fmt.Sprintf("in the bundle's %s, %s is not %s, but %s", file, key, old, t.describe()))
		}
	}
	if len(removed) > 0 {
		notes = append(notes, fmt.Sprintf(
			"the bundle's %s lacks the head node's %s; give each node its own if it needs one",
			file, strings.Join(removed, ", ")))
	}
	return notes
}

// translate returns what a value of the head node becomes on the other machine, or "" if that cannot be told.
func (t transfer) translate(key, value string) string {
	switch key {
	case "metrics.listen", "web.listen":
		host, port, err := net.SplitHostPort(value)
		// A node on loopback shares this machine, and so its ports.
		if err != nil || address.WildcardHost(host) || isLoopback(host) && !isLoopback(t.node) {
			return value
		}
		return listenAt(t.node, port)
	case "forward_address": // these ports ask for no certificate, so never open them to another network
		if address.WildcardHost(value) || isLoopback(value) {
			return value
		}
		if value == t.head && isIP(t.node) {
			return t.node
		}
	}
	return ""
}

// describe says where a node listens after a translation.
func (t transfer) describe() string {
	if isIP(t.node) || isLoopback(t.node) {
		return "on the node's address"
	}
	return "on all addresses of the node"
}

// coordinators returns the addresses in a list of the head node that mean the same on the other machine.
func (t transfer) coordinators(all []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(at string) bool {
		_, isUnix := address.Unix(at)
		host, _, _ := net.SplitHostPort(at) // the agent reports a malformed one
		return (isUnix || isLoopback(host)) && !isLoopback(t.node)
	})
}

func isIP(host string) bool { return net.ParseIP(host) != nil }
