package main

import "fermata/experiments/walk/internal/model"

// bug is a defect that the walk must find: a line that is replaced in today's source, or one of a release.
type bug struct {
	name     string
	file     string // from the top of the tree; empty: the release has the bug
	old, new string // old occurs once in the file
	want     model.Kind
	says     string // a part of the finding, where its kind says little
	flags    string // of the walk, which make the right settings and steps likely
}

// released is the commit that has the bugs without a file. It fails the steps in lacking for other reasons.
const released, lacking = "7b2673fe", "renew,base-outage,move-base,power-off"

// Steps and settings that only take time, for bugs that do not need them.
const (
	slow = "campaign-run,campaign-explore,campaign-crashes,etcd-restore,freeze,cut-off,kill-node,lose-leader," +
		"ambush,outcast,overdue,direct,repeat,firmware,trace"
	heavy = "busy,large-frames,two-vcpus,four-vcpus,cards," + slow
)

// Flags that several bugs share.
const (
	frames  = "-favour checkpoint,rollback -with busy -without " + slow
	notices = "-favour short-notice -without " + heavy
	floods  = "-favour final,slow-storage -with busy,large-frames -without short-notice,kill-coordinator," + slow
	finals  = "-favour final,slow-storage -without short-notice," + heavy
)

var bugs = []bug{
	{
		name: "first-frame", file: "nodeagent/fabric/port/cut.go",
		old: "if e := p.queue.At(i); p.judge", new: "if e := p.queue.At(i); i > 0 && p.judge",
		want: model.WrongFrames, flags: frames,
	},
	{
		name: "shared-buffer", file: "nodeagent/fabric/port/cut.go",
		old: "p.record(e.share())", new: "p.record(e.Frame)",
		want: model.WrongFrames, flags: frames,
	},
	{
		name: "open-gate", file: "nodeagent/member/staygates.go",
		old: "_, err := s.node.Wire.Plane.Gate(", new: "err := s.node.Wire.Ungate(g.Guest) // ",
		want: model.WrongFrames, flags: floods,
	},
	{
		name: "spilled-chunk", file: "nodeagent/capture/whole.go",
		old: "from < to {", new: "from < to && ch.whole.piece == nil {",
		want: model.WrongData, flags: "-favour checkpoint,rollback -with busy,spill,small-capture -without " + slow,
	},
	{
		name: "hot-chunk", file: "nodeagent/capture/hot.go",
		old: "err := c.saveWhole(ref, ch, true)", new: "var err error; ch.saved.add(0, ref.region.unitCount(ref.index))",
		want:  model.WrongData,
		flags: "-favour checkpoint,rollback -with busy,small-thresholds -without small-capture," + slow,
	},
	{
		name: "aborted-draft", file: "nodeagent/internal/pages/draft.go",
		old: "d.instants = append(d.instants, instant)", new: "instant.Keep()",
		want: model.WrongData, flags: "-favour slow-storage -without " + heavy,
	},
	{
		name: "last-breath", file: "nodeagent/lifecycle/destroy.go",
		old: "// A QEMU that hangs must not prevent its own release.", new: "_ = g.Machine.Continue(ctx)",
		want: model.WrongInstant, flags: "-favour final -without " + heavy,
	},
	{
		name: "short-report", file: "nodeagent/member/timeline.go",
		old: "r.PauseUs = us(t.at(stepUngate).Sub(t.at(stepStop)))", new: "r.PauseUs = us(t.took(stepStop))",
		want: model.LongPause, says: "reports a pause",
	},
	{
		name: "left-paused", file: "coordinator/rounds/stay.go",
		old: "&api.StayRoundRequest{RunOn: true}", new: "&api.StayRoundRequest{}",
		want: model.HalfPaused, flags: finals,
	},
	{
		name: "left-running", file: "coordinator/incarnate/clear.go",
		old: "others = append(others, v.Place())", new: "continue",
		want: model.SecondCopy, flags: "-favour move -without " + heavy,
	},
	{
		name: "moved-base", file: "nodeagent/hostfile/locate.go",
		old: "if failure == nil || ctx.Err() != nil {", new: "if true {",
		want: model.FailedStep, says: "base.raw", flags: "-favour move-base -without " + heavy,
	},
	{
		name: "hasty-rescue", file: "coordinator/internal/life/ladder.go",
		old: "case f.Elapsed < hardlyBegun:", new: "case true:",
		want: model.FailedRescue, flags: notices,
	},

	{name: "released-notice", want: model.FailedRescue, flags: notices},
	{name: "released-frames", want: model.WrongFrames, flags: floods},
	{name: "released-half", want: model.HalfPaused, flags: finals},
}
