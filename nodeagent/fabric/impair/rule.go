// Package impair decides what injected faults do to the frames between guests. It has no goroutine, does no I/O and
// reads no clock: callers pass the time.
//
// A Table has the rules of one cluster on one node. Each card has a Line, through which all frames for it pass. In a
// line, the rules are stages, oldest first. A frame that one stage lets go enters the next, so faults add up. A stage
// keeps the frames of a link in order, unless it reorders them on purpose. When its rule ends, it lets all of them go.
//
// A link is one direction between two guests. Whether and how a rule hits the nth matching frame of a link depends only
// on the rule's seed, the names of the two guests, and n. It does not depend on other links, or on where guests run.
package impair

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/nodeagent/fabric/frame"
	"fermata/protocol/injection"
	"fermata/protocol/subnet"
)

// Time is a reading of a monotonic clock that all processes of the node share.
type Time = time.Duration

// Action is what a rule does to a frame that it hits.
type Action string

// The actions.
const (
	Drop      Action = "drop"
	Delay     Action = "delay"     // by Rule.Delay and up to Rule.Jitter more
	Hold      Action = "hold"      // until the rule ends
	Reorder   Action = "reorder"   // until the next matching frame has passed, at most for Rule.Delay
	Duplicate Action = "duplicate" // the copy follows at once
	Corrupt   Action = "corrupt"   // flip one bit, which the checksums of TCP, UDP and ICMP do not reveal
	Throttle  Action = "throttle"  // to Rule.BytesPerSecond
)

// longest bounds the durations of a rule, so that their sums cannot overflow.
const longest = 366 * 24 * time.Hour

// ErrRefused means that a rule cannot be applied.
var ErrRefused = errors.New("the switch refuses the fault")

// Link is one direction between two guests.
type Link struct{ From, To string }

// Card says whose card an address is.
type Card struct {
	Guest, Network string
	MAC            frame.MAC
}

// Rule is a fault on the wire.
type Rule struct {
	ID     string
	Action Action
	For    time.Duration // from Table.Begin on
	Seed   uint64

	Cards    []Card   // frames from other senders are spared
	Links    []Link   // if there are any, they replace From, To and OneWay
	From, To []string // guests; empty: all
	OneWay   bool     // frames from To to From are spared
	Network  string   // empty: all
	Protocol Protocol // empty: all
	Port     uint16   // source or destination; 0: any

	// Host says that injection.Host in Links, From and To is the other end of forwarded ports. An empty list lacks it.
	// Its frames have a gateway's address as their sender, and those for it pass a line from NewHostLine.
	Host bool

	Skip        uint64  // so many matching frames of each link pass first
	Probability float64 // that a later one is hit; 0 means 1
	Count       uint64  // of hits on each link; 0: no limit

	Delay, Jitter  time.Duration
	BytesPerSecond uint64

	// Cushion names a guest that a fault keeps from taking its frames. Its senders never wait for it: up to MaxWaiting
	// bytes wait in the queue of each card, and further frames are dropped. Such a rule needs no Cards.
	Cushion string
	// Deaf says that this guest is down, and loses all its frames instead.
	Deaf bool
}

// check returns ErrRefused if the rule makes no sense.
func (r *Rule) check() error {
	var problem string
	switch {
	case r.ID == "":
		problem = "it has no ID"
	case !slices.Contains([]Action{Drop, Delay, Hold, Reorder, Duplicate, Corrupt, Throttle}, r.Action):
		problem = fmt.Sprintf("the action %q is unknown", r.Action)
	case !slices.Contains([]Protocol{"", TCP, UDP, ICMP, ARP}, r.Protocol):
		problem = fmt.Sprintf("the protocol %q is unknown", r.Protocol)
	case min(r.For, r.Delay, r.Jitter) < 0 || max(r.For, r.Delay, r.Jitter) > longest:
		problem = "a time is out of range"
	case !(r.Probability >= 0 && r.Probability <= 1):
		problem = "the probability is out of range"
	case r.Action == Throttle && r.BytesPerSecond == 0:
		problem = "it has no rate"
	default:
		return nil
	}
	return fmt.Errorf("%w: %s", ErrRefused, problem)
}

// address is the address of a card in its network.
type address struct {
	network string
	mac     frame.MAC
}

// scope holds the cards and links of a rule in a form that is quick to search.
type scope struct {
	guests   map[address]string // only of the rule's network
	links    map[Link]bool
	from, to map[string]bool
	oneWay   bool
	host     bool
}

func scopeOf(r *Rule) scope {
	s := scope{guests: map[address]string{}, links: setOf(r.Links), from: setOf(r.From), to: setOf(r.To), oneWay: r.OneWay}
	for _, c := range r.Cards {
		if r.Network == "" || r.Network == c.Network {
			s.guests[address{c.Network, c.MAC}] = c.Guest
			if r.Host {
				s.guests[address{c.Network, subnet.GatewayMAC()}] = injection.Host
			}
		}
	}
	s.host = r.Host
	return s
}

func setOf[T comparable](list []T) map[T]bool {
	set := make(map[T]bool, len(list))
	for _, v := range list {
		set[v] = true
	}
	return set
}

// linkOf returns the link of a frame from a sender's card to a guest, and whether the rule covers it.
func (s *scope) linkOf(sender address, receiver string) (Link, bool) {
	from, known := s.guests[sender]
	l := Link{From: from, To: receiver}
	switch {
	case !known || l.From == l.To:
		return l, false
	case len(s.links) > 0:
		return l, s.links[l]
	default:
		return l, s.leads(l.From, l.To) || !s.oneWay && s.leads(l.To, l.From)
	}
}

func (s *scope) leads(from, to string) bool {
	return s.has(s.from, from) && s.has(s.to, to)
}

func (s *scope) has(side map[string]bool, guest string) bool {
	return side[guest] || len(side) == 0 && (!s.host || guest != injection.Host)
}
