package outcome

import (
	"fmt"
	"slices"
	"strings"

	"fermata/protocol/text"
)

// mostWrites limits the writes that a sentence lists.
const mostWrites = 8

// LacksStates reports whether a check of crash states has ended before its last state or plan.
func (c Campaign) LacksStates() bool { return len(c.Crashes) > 0 && !c.Complete }

func (c Campaign) crashFindings() (all []string) {
	say := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	if len(c.Crashes) > 0 && !slices.ContainsFunc(c.Crashes, func(in Instant) bool { return in.Unflushed > 0 }) {
		say("No instant has had an unflushed write, so only the loss of memory was checked.")
		say(`Linux keeps writes in memory for 30 s. To hurry them to the disk, run this as root in "setup": ` +
			"echo 1 >/proc/sys/vm/dirty_expire_centisecs; echo 10 >/proc/sys/vm/dirty_writeback_centisecs")
	}
	for i, in := range c.Crashes {
		if b := in.Smallest; b != nil {
			say(`Instant %d, trial %d: check "%s" fails if %s loses %s.`, in.Number, b.Trial, b.Check, in.Guest, b.loss())
			for _, d := range b.Unnamed {
				say("The files on disk %s are unknown (%s). To look at it: %s", d.Disk, d.Reason,
					text.Command("fermata", "checkpoints", "disk", "export", b.Checkpoint, in.Guest, d.Disk))
			}
		}
		if !in.Whole && !slices.ContainsFunc(c.Crashes[i+1:], func(later Instant) bool { return later.Plan == in.Plan }) {
			say("Instant %d has further states, which were not checked.", in.Number)
		}
	}
	if c.LacksStates() && c.Failed == 0 {
		say("Crash states remain, so the campaign has not passed. A larger --states continues it.")
	}
	return all
}

func (b Breach) loss() string {
	if len(b.Writes) == 0 {
		return "only its memory, and no write of a disk"
	}
	var parts []string
	for _, w := range b.Writes[:min(len(b.Writes), mostWrites)] {
		place := fmt.Sprintf("%d bytes at %#x of disk %s", w.Bytes, w.OffsetBytes, w.Disk)
		if len(w.Files) > 0 {
			place += ", in " + text.Clip(strings.Join(w.Files, ", "), 300)
		}
		parts = append(parts, fmt.Sprintf("write %d (%s)", w.Number, place))
	}
	if len(b.Writes) > mostWrites {
		parts = append(parts, "others; in all, "+b.Lost)
	}
	return strings.Join(parts, " and ")
}
