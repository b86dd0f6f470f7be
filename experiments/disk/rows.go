package main

import (
	"fmt"
	"slices"
	"strconv"

	"fermata/experiments/result"
)

// cell describes a guest.
type cell struct {
	Arm        string `json:"arm"`
	Disks      int    `json:"disks"`
	WrittenMiB int    `json:"written_mib"` // to all disks together, before the first checkpoint
}

func (c cell) text() string {
	return fmt.Sprintf("%s, %d disks, %d MiB", c.Arm, c.Disks, c.WrittenMiB)
}

// cluster returns the name of the guest's cluster.
func (c cell) cluster() string { return fmt.Sprintf("d%d-%d", c.Disks, c.WrittenMiB) }

// diskMiB returns the size of each disk.
func (c cell) diskMiB() int { return max(c.WrittenMiB/c.Disks, nextMiB) }

func (c cell) diskNames() (names []string) {
	for i := range c.Disks {
		names = append(names, fmt.Sprintf("vd%c", 'a'+i)) // as the guest names them
	}
	return names
}

// The checkpoints of a guest, in their order.
const (
	first     = "first"
	next      = "next"      // after the guest has written nextMiB in one piece
	scattered = "scattered" // after it has written scatteredMiB, in blocks of 64 KiB
	warm      = "warm"      // of everything, with the overlays in the host's page cache
	loaded    = "loaded"    // of everything, while the guest reads and writes
	cold      = "cold"      // of everything, with the overlays evicted from it
)

const (
	nextMiB      = 16
	scatteredMiB = nextMiB / 16 // one block in each MiB
)

// row holds the measurements of one kind of checkpoint.
type row struct {
	cell
	Checkpoint string `json:"checkpoint"`

	PauseMS   result.Sample `json:"pause_ms,omitempty"`
	DisksMS   result.Sample `json:"disks_ms,omitempty"` // part of Fermata's pause for disks
	ReadMiB   result.Sample `json:"read_mib,omitempty"` // from disks
	StoredMiB result.Sample `json:"stored_mib,omitempty"`
	DurableS  result.Sample `json:"durable_s,omitempty"` // from the request on

	Before load `json:"before,omitzero"`
	During load `json:"during,omitzero"`
	After  load `json:"after,omitzero"`
}

// load is what the guest's requests have achieved in a period.
type load struct {
	MiBPerS result.Sample `json:"mib_per_s"` // by the host's clock
	P99MS   result.Sample `json:"p99_ms"`    // by the guest's clock, which stops during a pause
}

type table []*row

// row returns a row, which it adds if necessary.
func (t *table) row(c cell, checkpoint string) *row {
	i := slices.IndexFunc(*t, func(r *row) bool { return r.cell == c && r.Checkpoint == checkpoint })
	if i < 0 {
		i, *t = len(*t), append(*t, &row{cell: c, Checkpoint: checkpoint})
	}
	return (*t)[i]
}

// goals judges the live checkpoints by their worst cell. It leaves out goals without measurements.
func (t table) goals() (goals []result.Goal) {
	var none *row
	var perDisk, speed []float64
	growth, read := map[string][]float64{}, map[string][]float64{} // by checkpoint
	for _, r := range t {
		if r.Arm != armLive {
			continue
		}
		// The rows ascend by disks, and then by size.
		fewest := t[slices.IndexFunc(t, func(o *row) bool { return o.Arm == r.Arm && o.Disks == r.Disks && o.Checkpoint == r.Checkpoint })]
		if fewest != r {
			growth[r.Checkpoint] = append(growth[r.Checkpoint], r.PauseMS.Median()/fewest.PauseMS.Median())
		}
		switch {
		case r.Checkpoint == next && r.Disks == 0:
			none = r
		case r.Checkpoint == next:
			perDisk = append(perDisk, (r.PauseMS.Median()-none.PauseMS.Median())/float64(r.Disks))
			read[next] = append(read[next], r.ReadMiB.Median()/nextMiB)
		case r.Checkpoint == scattered:
			read[scattered] = append(read[scattered], r.ReadMiB.Median()/scatteredMiB)
		case r.Checkpoint == loaded && r.DurableS.Median() >= 1: // much of a shorter one is not the capture
			speed = append(speed, r.During.MiBPerS.Median()/r.Before.MiBPerS.Median())
		}
	}
	atMost := func(name string, limit float64, values []float64) {
		if len(values) > 0 {
			goals = append(goals, result.AtMost(name, limit, slices.Max(values)))
		}
	}
	atMost("first pause, over that after the fewest writes", 1.2, growth[first])
	atMost("next pause, over that after the fewest writes", 1.2, growth[next])
	atMost("ms of pause for each disk, above a guest without disks", 2, perDisk)
	atMost("bytes read, over bytes written in one piece", 1.1, read[next])
	atMost("bytes read, over bytes written in scattered blocks", 1.1, read[scattered])
	if len(speed) > 0 {
		goals = append(goals, result.AtLeast("guest's throughput during a capture, over that before", 0.75, slices.Min(speed)))
	}
	return goals
}

func columns() []result.Column[*row] {
	periods := func(before, during, after result.Sample) string {
		if len(during) == 0 {
			return "-"
		}
		return fmt.Sprintf("%.4g, %.4g, %.4g", before.Median(), during.Median(), after.Median())
	}
	return []result.Column[*row]{
		{Name: "DISKS", Cell: func(r *row) string { return strconv.Itoa(r.Disks) }},
		{Name: "WRITTEN MiB", Cell: func(r *row) string { return strconv.Itoa(r.WrittenMiB) }},
		{Name: "ARM", Cell: func(r *row) string { return r.Arm }},
		{Name: "CHECKPOINT", Cell: func(r *row) string { return r.Checkpoint }},
		{Name: "PAUSE ms", Cell: func(r *row) string { return r.PauseMS.String() }},
		{Name: "DISKS ms", Cell: func(r *row) string { return r.DisksMS.String() }},
		{Name: "READ MiB", Cell: func(r *row) string { return r.ReadMiB.String() }},
		{Name: "STORED MiB", Cell: func(r *row) string { return r.StoredMiB.String() }},
		{Name: "DURABLE s", Cell: func(r *row) string { return r.DurableS.String() }},
		{Name: "MiB/s BEFORE, DURING, AFTER", Cell: func(r *row) string { return periods(r.Before.MiBPerS, r.During.MiBPerS, r.After.MiBPerS) }},
		{Name: "P99 ms", Cell: func(r *row) string { return periods(r.Before.P99MS, r.During.P99MS, r.After.P99MS) }},
		{Name: "N", Cell: func(r *row) string { return strconv.Itoa(len(r.PauseMS)) }},
	}
}
