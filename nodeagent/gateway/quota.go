package gateway

import (
	"container/list"
	"errors"
	"net/netip"
	"sync"
	"syscall"

	"fermata/nodeagent/internal/gatewayctl"
)

// The shares of one card.
const (
	// maxStreams bounds its TCP connections through NAT. With natWindow, they keep at most 64 MiB in the stack.
	maxStreams = 256
	// maxFlows bounds its UDP flows through NAT.
	maxFlows = 256
	// maxLookups bounds the questions that it has open at the node's name servers.
	maxLookups = 64
	// maxDNSStreams bounds its TCP connections to the gateway's name server.
	maxDNSStreams = 16
	// maxSiteStreams bounds its connections to the site port. They keep at most 80 MiB in the gateway.
	maxSiteStreams = 64
)

// quota is what one card uses of the gateway, and what it was refused.
//
// Concurrency: safe for use by several goroutines.
type quota struct {
	streams, lookups, dnsStreams, siteStreams slots // immutable

	mu       sync.Mutex
	flows    list.List           // of func() that end a flow, the longest idle first; guarded by mu
	refusals gatewayctl.Refusals // guarded by mu
}

func newQuota() *quota {
	return &quota{
		streams: make(slots, maxStreams), lookups: make(slots, maxLookups), dnsStreams: make(slots, maxDNSStreams),
		siteStreams: make(slots, maxSiteStreams),
	}
}

// count adds one to a field of q.refusals.
func (q *quota) count(reason *uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	*reason++
}

// countNoSocket counts an error if it says that the node had no room for a socket (socket(2)), and reports that.
func (q *quota) countNoSocket(err error) bool {
	switch errno, _ := errors.AsType[syscall.Errno](err); errno {
	case syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM:
		q.count(&q.refusals.NoSocket)
		return true
	default:
		return false
	}
}

// take takes one of q's slots, or counts the refusal in a field of q.refusals.
func (q *quota) take(s slots, reason *uint64) bool {
	taken := s.take()
	if !taken {
		q.count(reason)
	}
	return taken
}

// addFlow registers a UDP flow. Nothing tells when a flow is over, and most are after one exchange. So a new one is
// never refused, but ends the one that has been idle for the longest time.
func (q *quota) addFlow(end func()) (used, remove func()) {
	endOldest := func() {}
	q.mu.Lock()
	flow := q.flows.PushBack(end)
	if q.flows.Len() > maxFlows {
		endOldest = q.flows.Remove(q.flows.Front()).(func())
		q.refusals.UDPLimit++
	}
	q.mu.Unlock()
	endOldest()
	// The list ignores an element that it no longer has.
	used = func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.flows.MoveToBack(flow)
	}
	remove = func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.flows.Remove(flow)
	}
	return used, remove
}

func (g *Gateway) report() gatewayctl.Report {
	r := gatewayctl.Report{Frames: true, Forwards: true, Refusals: map[netip.Addr]gatewayctl.Refusals{}}
	for address, q := range g.quotas {
		q.mu.Lock()
		if q.refusals != (gatewayctl.Refusals{}) {
			r.Refusals[address] = q.refusals
		}
		q.mu.Unlock()
	}
	return r
}
