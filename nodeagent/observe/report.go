package observe

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"fermata/protocol/api"
)

// reading identifies a counter of a guest or an uplink, and the counter of the node to which it adds.
type reading struct {
	cluster, guest, part string
	sum                  prometheus.Counter
}

// tally turns the counters of guests, which come and go, into counters of the node, which only grow.
type tally struct {
	before, now map[reading]uint64
}

func (t tally) add(r reading, value uint64) {
	before := t.before[r]
	switch {
	case t.before == nil: // an earlier agent has counted it
	case value == 0: // the data plane has not answered
		value = before
	case value < before: // the guest was replaced
		r.sum.Add(float64(value))
	default:
		r.sum.Add(float64(value - before))
	}
	t.now[r] = value
}

var stateNames = map[api.GuestState]string{
	api.GuestState_GUEST_STATE_RUNNING: "running", api.GuestState_GUEST_STATE_PAUSED: "paused",
	api.GuestState_GUEST_STATE_DEAD: "dead", api.GuestState_GUEST_STATE_UNKNOWN: "unknown",
}

// Reported observes the status of the node for a heartbeat. What a guest does after its last heartbeat is not counted.
// Only one goroutine may call Reported.
func (o *Observer) Reported(node *api.NodeInfo) {
	if o == nil {
		return
	}
	t := tally{before: o.counted, now: make(map[reading]uint64, len(o.counted))}
	states := map[api.GuestState]float64{}
	awaited := map[string]float64{"image": 0, "memory": 0}
	var memory, disks, waiting uint64
	for _, g := range node.GetGuests() {
		states[g.GetState()]++
		if g.GetAwaitsImage() {
			awaited["image"]++
		}
		if g.GetMemory().GetWaiting() {
			awaited["memory"]++
		}
		memory, disks = memory+g.GetMemory().GetMissingBytes(), disks+g.GetDiskMissingBytes()
		of := func(part string, sum prometheus.Counter) reading {
			return reading{g.GetCluster(), g.GetName(), part, sum}
		}
		epoch := strconv.FormatUint(g.GetEpoch(), 10)
		t.add(of(epoch, o.faults.WithLabelValues("missing")), g.GetMemory().GetFaults())
		t.add(of(epoch, o.lazyBytes), g.GetMemory().GetLoadedBytes())
		for _, card := range g.GetNics() {
			waiting += card.GetFramesHeld()
			for event, n := range map[string]uint64{
				"received": card.GetFramesReceived(), "sent": card.GetFramesSent(), "recorded": card.GetFramesRecorded(),
				"injected": card.GetFramesInjected(), "spoofed": card.GetFramesSpoofed(),
			} {
				t.add(of(card.GetName(), o.frames.WithLabelValues(event)), n)
			}
			for reason, n := range card.GetDrops() {
				t.add(of(card.GetName(), o.drops.WithLabelValues(reason)), n)
			}
			for reason, n := range card.GetRefusals() {
				t.add(of(card.GetName(), o.refusals.WithLabelValues(reason)), n)
			}
		}
	}
	for _, u := range node.GetUplinks() {
		of := func(sum prometheus.Counter) reading {
			return reading{u.GetCluster(), "", u.GetUplink().GetNetwork(), sum}
		}
		waiting += u.GetFramesWaiting()
		t.add(of(o.frames.WithLabelValues("uplink-received")), u.GetFramesReceived())
		t.add(of(o.frames.WithLabelValues("uplink-sent")), u.GetFramesSent())
		t.add(of(o.drops.WithLabelValues("uplink")), u.GetFramesDropped())
	}
	o.counted = t.now
	for state, name := range stateNames {
		o.guests.WithLabelValues(name).Set(states[state])
	}
	for kind, guests := range awaited {
		o.waiting.WithLabelValues(kind).Set(guests)
	}
	o.missing.WithLabelValues("memory").Set(float64(memory))
	o.missing.WithLabelValues("disk").Set(float64(disks))
	used := float64(node.GetTier().GetUsedBytes())
	o.tier.WithLabelValues("used").Set(used)
	o.tier.WithLabelValues("free").Set(max(float64(node.GetTier().GetSizeBytes())-used, 0))
	o.held.Set(float64(waiting))
	o.isolated.Set(float64(len(node.GetIsolated())))
}
