package web

import (
	"cmp"
	"context"
	"math"
	"net/url"
	"slices"

	"fermata/protocol/api"
)

// step is a part of a guest's bar.
type step struct {
	Name    string
	Pattern string // ID of its fill
	us      func(*api.GuestReport) uint64
}

// steps are those of a cut. The guest is paused in all but the first.
var steps = []step{
	{"gate, drain (still runs)", "open", func(g *api.GuestReport) uint64 { return g.GateUs + g.DrainUs }},
	{"stop", "solid", func(g *api.GuestReport) uint64 { return g.StopUs + g.ReclaimUs }},
	{"save devices", "rising", func(g *api.GuestReport) uint64 { return g.DevicesUs }},
	{"save memory, disks", "dots", func(g *api.GuestReport) uint64 { return g.ProtectUs + g.MemoryUs + g.DisksUs }},
	{"barrier, other", "level", func(g *api.GuestReport) uint64 { return g.ChannelsUs + g.OtherUs }},
	{"resume", "falling", func(g *api.GuestReport) uint64 { return g.ResumeUs }},
}

// segment is a step on an axis from 0 to 100.
type segment struct {
	Name, Pattern string
	US            uint64
	X, Width      float64
}

type bar struct {
	*api.GuestReport
	Segments []segment // none if the guest was powered off
}

// bars puts the cuts of all guests on one axis, whose length it returns. The longest pause comes first.
func bars(guests []*api.GuestReport) (all []bar, axisUS uint64) {
	// A report has the time at which the stop had ended.
	begin := func(g *api.GuestReport) int64 { return g.StoppedUnixNs/1000 - int64(g.StopUs+steps[0].us(g)) }
	first := int64(math.MaxInt64)
	for _, g := range guests {
		if g.StoppedUnixNs != 0 {
			first = min(first, begin(g))
		}
	}
	for _, g := range guests {
		b, at := bar{GuestReport: g}, uint64(begin(g)-first)
		for _, s := range steps {
			if us := s.us(g); us > 0 && g.StoppedUnixNs != 0 {
				b.Segments = append(b.Segments, segment{Name: s.Name, Pattern: s.Pattern, US: us, X: float64(at)})
				at += us
				axisUS = max(axisUS, at)
			}
		}
		all = append(all, b)
	}
	for _, b := range all {
		scale(b.Segments, axisUS)
	}
	slices.SortStableFunc(all, func(a, b bar) int { return cmp.Compare(b.PauseUs, a.PauseUs) })
	return all, axisUS
}

// scale converts X from microseconds, and sets Width.
func scale(segments []segment, axisUS uint64) {
	axis := float64(max(axisUS, 1))
	for i, s := range segments {
		segments[i].X, segments[i].Width = 100*s.X/axis, 100*float64(s.US)/axis
	}
}

func longestPause(c *api.Checkpoint) (us uint64) {
	for _, g := range c.GetGuests() {
		us = max(us, g.GetPauseUs())
	}
	return us
}

type checkpointPage struct {
	*api.Checkpoint
	PauseUS, AxisUS, MiddleUS uint64
	Round                     []segment
	Bars                      listing[bar]
	Steps                     []step
}

func (s Site) checkpoint(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	c, err := s.Operator.GetCheckpoint(ctx, &api.GetCheckpointRequest{Id: form.Get("id")})
	if err != nil {
		return nil, err
	}
	all, axis := bars(c.GetGuests())
	p := checkpointPage{
		Checkpoint: c, PauseUS: longestPause(c), AxisUS: axis, MiddleUS: axis / 2, Steps: steps,
		Bars: paged(all, form, "from"),
	}
	if c.ResumedUs > 0 && c.DurableUs >= c.ResumedUs {
		p.Round = []segment{
			{Name: "prepare and cut", Pattern: "solid", US: c.ResumedUs},
			{Name: "persist", Pattern: "open", US: c.DurableUs - c.ResumedUs, X: float64(c.ResumedUs)},
		}
		scale(p.Round, c.DurableUs)
	}
	return render(s, "checkpoint", c.GetId(), p)
}
