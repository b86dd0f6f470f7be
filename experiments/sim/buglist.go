package main

// kernelFile models how the data plane closes the channels of the transport kernel.
const kernelFile = "protocol/round/roundsim/kernel.go"

// roundBugs each break a rule of the state machines of a round.
var roundBugs = []bug{
	{"commit when one member has persisted", "I7", []edit{
		{"protocol/round/lead.go", "if l.allDone()", "$old || $broken && l.phase == PhasePersist"},
	}},
	{"abort after a commit request without asking the repository", "I1|I3", []edit{
		{"protocol/round/lead_decide.go", "if !l.inDoubt", "$old || $broken && l.phase == PhaseCommit"},
	}},
	{"take over a round and abort it without asking the repository", "I1|I3|I7", []edit{
		{"protocol/round/lead.go", "rec.MayBeCommitted()", "$old && !$broken"},
	}},
	{"treat a refused commit as an abort after an earlier request was lost", "I1|I3|I7", []edit{
		{"protocol/round/lead_decide.go", "l.inDoubt = l.unheard", "$old && !$broken"},
	}},
	{"treat a lost answer to a commit as an abort", "I1", []edit{
		{"protocol/round/lead_decide.go", "l.unheard, l.decideAgain = true, true", "if $broken { l.Decided(Aborted); return }; $old"},
	}},
	{"continue after being fenced", "I5", []edit{
		{"protocol/round/lead.go", "func (l *Lead) Fenced() {", "$old if $broken { return }"},
	}},
	{"resume before all markers", "I9|I11|I20", []edit{
		{"protocol/round/member_event.go", "!m.allMarked()", "$old && !$broken"},
	}},
	{"close the record without waiting for the counts", "I20", []edit{
		{kernelFile, "slices.ContainsFunc(n.flush.peers, n.expectsFrames)", "$old && !$broken"},
	}},
	{"resume before all peers are ready", "I20", []edit{
		{kernelFile, "!slices.ContainsFunc(n.flush.peers, unready)", "$old || $broken"},
	}},
	{"trust the counts after a cut that has given frames up", "I20", []edit{
		{kernelFile, "wire.arrived < wire.tally.announced",
			"$old && (!$broken || wire.arrived+wire.tally.givenUp < wire.tally.announced)"},
	}},
	{"give frames up without reporting them", "I20", []edit{
		{kernelFile, "n.w.stats.FramesMissing += t.missing",
			"$old; if $broken { n.flush.closed[peer] = flushed{before: wire.past} }"},
	}},
	{"resume before the state is saved", "I10", []edit{
		{"protocol/round/member_event.go", "!m.saved", "$old && !$broken"},
	}},
	{"send markers before the guests have stopped", "I8", []edit{
		{"protocol/round/member_step.go", "m.phase, m.ticks = MemberCutting, 0", "$old; if $broken { m.act(SendMarkers) }"},
		{"protocol/round/member.go", "case SendMarkers:", "$old if $broken && m.phase != MemberCutting { return }"},
	}},
	{"wait for markers without a limit", "I6", []edit{
		{"protocol/round/member.go", "m.ticks >= int(budget/m.cfg.Tick)", "$old && !$broken"},
	}},
	{"report a failed cut as done", "I2|I7|I10", []edit{
		{"protocol/round/member_step.go", "case m.phase == MemberFailing, m.phase == MemberFailed:", "$old if $broken { m.replyDone(call); return }"},
	}},
	{"go back to an older epoch", "I1|I4", []edit{
		{"protocol/round/member.go", "r.Round.Epoch < m.epoch", "$old && !$broken"},
	}},
	{"obey a coordinator that was replaced", "I5", []edit{
		{"protocol/round/member.go", "r.Token < m.token", "$old && !$broken"},
		{"protocol/round/member_step.go", "checkForward(r Request) error {", "$old if $broken { r.Token = m.lead }"},
	}},
	{"report an image before it is journaled", "I2", []edit{
		{"protocol/round/member_event.go", "m.unsaved = true", "m.unsaved = !$broken"},
	}},
	{"write the journal before guests are resumed", "I12", []edit{
		{"protocol/round/member.go", "slices.ContainsFunc(r.Actions, isResume)", "$old && !$broken"},
		{"protocol/round/member.go", "!m.holdsGuests()", "($old || $broken)"},
	}},
	{"report an image before it is durable", "I2|I7", []edit{
		{"protocol/round/member_step.go", "m.act(StartPersist)\n\t\tm.asked[CallPersist] = true", "$old; if $broken { m.replyDone(CallPersist) }"},
	}},
	{"discard a committed image", "I3", []edit{
		{"protocol/round/member_step.go", "m.act(KeepImage)", "if $broken { m.act(DiscardImage) } else { $old }"},
	}},
	{"continue a round after a restart of the agent", "I6|I10|I12", []edit{
		{"protocol/round/member.go", "= j.Epoch, j.Phase, j.Outcome, j.Payload", "$old; if $broken { return m, nil }"},
	}},
	{"leave guests stopped after a restart", "I6", []edit{
		{"protocol/round/member.go", `m.reason = "agent restarted"`, "$old; if $broken { return m, nil }"},
	}},
	{"keep the guests of a final round stopped without a limit", "I6", []edit{
		{"protocol/round/member_stay.go", "m.stayTicks <= 0", "$old && !$broken"},
	}},
	{"leave the guests of a final round stopped after a restart", "I6", []edit{
		{"protocol/round/member.go", "if j.Stays", "$old && !$broken"},
	}},
	{"say that guests stay after they were resumed", "I19", []edit{
		{"protocol/round/member_stay.go", "m.stay, m.resumeAgain = waking, false", "if !$broken { $old }"},
	}},
}

// The files that supervisionBugs change. The last two are the simulator's own version of steps that do I/O.
const (
	fencingFile  = "protocol/fencing/fencing.go"
	decideFile   = "coordinator/recovery/recovery.go"
	observeFile  = "coordinator/recovery/observe.go"
	recordFile   = "coordinator/store/recovery.go"
	scheduleFile = "coordinator/schedule/schedule.go"
	leaderFile   = "experiments/sim/supervision/leader.go"
	nodeFile     = "experiments/sim/supervision/node.go"
)

// supervisionBugs each break a decision about when to checkpoint, to recover or to fence.
var supervisionBugs = []bug{
	{"restart as soon as the lease has ended", "F1", []edit{
		{fencingFile, "func (p Policy) Wait(ttl time.Duration) time.Duration {", "$old if $broken && p == Isolate { return ttl }"},
	}},
	{"assume that all clocks run at the same speed", "F1", []edit{
		{fencingFile, "return ttl + ttl/Drift + Reaction", "if $broken { return ttl + Reaction }; $old"},
	}},
	{"do not wait until guests are ended", "F1", []edit{
		{fencingFile, "ttl *= endAfter", "if !$broken { $old }"},
	}},
	{"isolate guests after half their lease", "F2", []edit{
		{fencingFile, "age < ttl:", "age < ttl && !($broken && age > ttl/2):"},
	}},
	{"end guests that were only to be isolated", "F2", []edit{
		{fencingFile, "case p == Isolate ||", "case p == Isolate && !$broken ||"},
	}},
	{"renew the lease of a replaced incarnation", "F1|R4", []edit{
		{"coordinator/inventory/superseded.go", "g.GetEpoch() < c.Since", "$old && !$broken"},
	}},
	{"forget the policy of a replaced incarnation", "F1", []edit{
		{recordFile, "c.Incarnation++", "$old; if $broken { c.Replaced = fencing.Off }"},
	}},
	{"count a lease from the arrival of the answer", "F1", []edit{
		{nodeFile, "n.renew(lease)", "if $broken { lease.begun = n.clock.read() }; $old"},
	}},
	{"overlook the leases of an earlier leader", "F1", []edit{
		{leaderFile, "begun := max(l.begun, l.heard[n], l.created[n])", "$old; if $broken { begun = max(l.heard[n], l.created[n]) }"},
	}},
	{"overlook a registration that is on its way", "F1", []edit{
		{leaderFile, "l.created[n] = l.clock.read()", "if !$broken { $old }"},
	}},
	{"recover a guest that has powered itself off", "R1|R4", []edit{
		{observeFile, "== api.GuestEnding_GUEST_ENDING_POWERED_OFF", "$old && !$broken"},
	}},
	{"recover a cluster that was stopped", "R1", []edit{
		{observeFile, "!c.ShouldRun()", "$old && !$broken"},
	}},
	{"recover without asking", "R1", []edit{
		{decideFile, "policy.Mode == spec.RecoverAsk", "$old && !$broken"},
	}},
	{"recover from failures that the policy leaves out", "R1", []edit{
		{decideFile, "f.Causes&policy.On == 0", "$old && !$broken"},
	}},
	{"return to a checkpoint that the operator has left", "R2", []edit{
		{recordFile, "return checkpoint > c.Since ||", "return $broken || checkpoint > c.Since ||"},
	}},
	{"never end a crash loop", "R3", []edit{
		{decideFile, "r.Attempts >= policy.Attempts", "$old && !$broken"},
	}},
	{"restart again without a pause", "R3", []edit{
		{decideFile, "now.Before(due)", "$old && !$broken"},
	}},
	{"overlook a guest that is gone from its node", "R4", []edit{
		{observeFile, "g == nil && v.Answered", "$old && !$broken"},
	}},
	{"give up when no node has room", "R4", []edit{
		{decideFile, "errors.Is(err, ErrNoCheckpoint)", "$broken || $old"},
	}},
	{"take a checkpoint during another operation", "S1", []edit{
		{scheduleFile, "!s.Busy", "$old || $broken"},
	}},
	{"repeat a failed checkpoint at once", "S1", []edit{
		{scheduleFile, "if failures == 0", "$old || $broken"},
	}},
	{"give up checkpoints after one has failed", "R4", []edit{
		{scheduleFile, "return min(pause, limit)", "if $broken { return 1000 * limit }; $old"},
	}},
}
