package operation

import (
	"fmt"

	"fermata/coordinator/deploy"
	"fermata/protocol/api"
	"fermata/protocol/text"
)

// report describes a plan to the operator.
func (r *restart) report(src *source) *api.RestartReport {
	report := &api.RestartReport{
		CheckpointId: src.From.String(), DryRun: r.req.GetDryRun(),
		Skipped: r.search.skipped, Plan: assignments(src), NotEnded: r.up.NotEnded,
		Warnings:   append(r.search.givenUp(), src.Notes...),
		LostWorkMs: uint64(r.search.lostWork(src.From.Epoch, src.taken, r.begun).Milliseconds()),
	}
	if src.Base != 0 {
		report.Level = api.LevelTransient
	}
	return report
}

// maxLacking bounds, in bytes, the part of a node's text about one guest that a report
// repeats. An agent sends at most 8 KiB. The report of the largest cluster (1024 guests)
// thus fits into one message.
const maxLacking = 9 << 10

// lacking describes to the operator which parts of the guests' machines the checkpoint
// lacks.
func (r *restart) lacking(guests []deploy.Lacking) (replaced, missing []string) {
	for _, g := range guests {
		if g.Replaced != "" {
			replaced = append(replaced, fmt.Sprintf("guest %s: %s", g.Guest, text.Clip(g.Replaced, maxLacking)))
		}
		if g.Missing != "" {
			missing = append(missing, fmt.Sprintf(
				"guest %s: %s; it may not survive a reboot: restart from an existing later checkpoint, or take a new one "+
					"after a clean `fermata cluster start %s`", g.Guest, text.Clip(g.Missing, maxLacking), r.cluster))
		}
	}
	return replaced, missing
}

func assignments(src *source) []*api.Assignment {
	var plan []*api.Assignment
	for _, g := range src.spec.GuestSpecs() {
		plan = append(plan, &api.Assignment{
			Guest: g.GetName(), Node: src.Where[g.GetName()], MemoryBytes: g.GetMemoryBytes(), Vcpus: g.GetVcpus(),
			Disks: src.disks[g.GetName()],
		})
	}
	return plan
}
