package main

import (
	"math"
	"math/rand/v2"
	"time"

	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/experiments/result"
)

const (
	length      = 30 * 24 * time.Hour
	restartTime = 15 * time.Second
	seeds       = 20
)

// month compares two schedules under the same random failures. Waste is the time that checkpoints take, that
// restarts take, and whose work is lost. As in Daly's model, a checkpoint counts as if the guests stood still.
type month struct {
	MTBFHours float64       `json:"mtbf_hours"`
	CostS     float64       `json:"cost_s"`
	Learnt    bool          `json:"learnt"`    // auto is not told the MTBF
	OverDaly  result.Sample `json:"over_daly"` // waste with auto, over that with Daly's interval
}

func months() (all []month) {
	for _, mtbf := range []time.Duration{time.Hour, 24 * time.Hour} {
		for _, cost := range []time.Duration{5 * time.Second, 2 * time.Minute} {
			for _, told := range []time.Duration{mtbf, spec.LearnMTBF} {
				m := month{MTBFHours: mtbf.Hours(), CostS: cost.Seconds(), Learnt: told == spec.LearnMTBF}
				for seed := range uint64(seeds) {
					auto := waste(spec.Schedule{Every: spec.Auto, MTBF: told}, cost, mtbf, seed)
					best := waste(spec.Schedule{Every: spec.Interval(daly(cost, mtbf))}, cost, mtbf, seed)
					m.OverDaly = append(m.OverDaly, auto.Seconds()/best.Seconds())
				}
				all = append(all, m)
			}
		}
	}
	return all
}

// daly returns the best time from the beginning of one checkpoint to that of the next: equation 37 in J. T.
// Daly, A higher order estimate of the optimum checkpoint interval for restart dumps, FGCS 22(3), 2006.
func daly(cost, mtbf time.Duration) time.Duration {
	x := float64(cost) / float64(2*mtbf)
	return time.Duration(math.Sqrt(2*float64(cost)*float64(mtbf)) * (1 + math.Sqrt(x)/3 + x/9))
}

// waste simulates a month of a cluster whose checkpoints the coordinator's own code schedules.
func waste(s spec.Schedule, cost, mtbf time.Duration, seed uint64) time.Duration {
	random := rand.New(rand.NewPCG(seed, 0))
	begun := time.Unix(0, 0)
	now, end := begun, begun.Add(length)
	var c store.Cluster
	var saved time.Duration // work that is in a checkpoint
	for now.Before(end) {
		c.Lineage.Begun = now
		fails := now.Add(time.Duration(random.ExpFloat64() * float64(mtbf)))
		for {
			due := schedule.State{Every: schedule.IntervalOf(s, c, now), Since: c.Lineage.Begun, Done: c.Checkpoints}.Due(now)
			if durable := due.Add(cost); durable.After(fails) || durable.After(end) {
				break
			}
			saved += due.Sub(now)
			now, c.Checkpoints = due.Add(cost), c.Checkpoints.Taken(due, cost)
		}
		c.EndIncarnation(fails)
		c.Reliability.Failures++
		now = fails.Add(restartTime)
	}
	return length - saved
}
