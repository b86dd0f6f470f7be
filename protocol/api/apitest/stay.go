package apitest

import (
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// fate is what StayRound says about the guests.
type fate struct{ paused, ended bool }

var (
	mayHaveRun = fate{}
	paused     = fate{paused: true}
	ended      = fate{ended: true}
)

// final returns the rig for final rounds.
func (r rig) final() rig {
	r.cut, r.stay = api.Cut_CUT_BARRIER, budget
	return r
}

// wantFate makes a call of StayRound twice, and checks both answers.
func (r rig) wantFate(c call, want fate) {
	r.t.Helper()
	for range 2 {
		answer, err := r.send(c)
		reply, _ := answer.(*api.StayRoundReply)
		if got := (fate{reply.GetPaused(), reply.GetEnded()}); err != nil || got != want {
			r.t.Fatalf("%s in epoch %d: %+v, %v; want %+v", c, r.epoch, got, err, want)
		}
	}
}

func stayUntilEnd(r rig) {
	r = r.final()
	coloured, otherCluster := r, r
	coloured.cut, otherCluster.Cluster = api.Cut_CUT_COLOURED, "other"
	coloured.want(fault.Invalid, prepare)
	r.must(prepare)
	r.wantFate(prolong, mayHaveRun)
	for _, c := range []call{cut, persist, commit} {
		r.must(c, c)
		for _, other := range []rig{r.in(r.epoch - 1), r.in(r.epoch + 1), otherCluster} {
			other.wantFate(prolong, mayHaveRun)
			other.wantFate(resume, mayHaveRun)
		}
		r.wantFate(prolong, paused)
	}
	r.must(destroy, destroy)
	r.wantFate(prolong, ended)
	r.wantFate(resume, ended)
	r.in(r.epoch+1).wantFate(prolong, mayHaveRun)
	r.as(1, 2).wantFate(prolong, ended)
}

func stayAndResume(r rig) {
	r = r.final()
	for _, c := range []struct {
		calls []call
		next  call
		class fault.Class
	}{
		{[]call{cut, resume}, persist, fault.Aborted},
		{[]call{cut, abort}, persist, fault.Aborted},
		{[]call{cut, persist, abort}, commit, fault.Invalid},
		{[]call{cut, persist, resume}, commit, fault.None},
		{[]call{cut, persist, commit, resume}, commit, fault.None},
	} {
		r.must(prepare)
		r.must(c.calls...)
		r.wantRunning()
		r.wantFate(prolong, mayHaveRun)
		r.want(c.class, c.next)
		r.epoch++
	}
	r.must(destroy)
	r.in(r.epoch-1).wantFate(prolong, mayHaveRun)
}

func stayAndRunOn(r rig) {
	r = r.final()
	wantResumed := func(want bool) {
		r.t.Helper()
		answer, err := r.send(prolong)
		if reply, _ := answer.(*api.StayRoundReply); err != nil || reply.GetResumed() != want {
			r.t.Fatalf("epoch %d: %v, %v; want resumed: %t", r.epoch, reply, err, want)
		}
	}
	r.must(prepare, runOn)
	wantResumed(false)
	r.must(cut)
	wantResumed(false)
	r.must(runOn, runOn)
	wantResumed(true)
	r.must(persist, commit)
	r.wantRunning()
	r.wantFate(prolong, mayHaveRun)
	r.epoch++
	r.must(prepare, cut, persist, commit, destroy)
	wantResumed(false)
}

func endWithoutStay(r rig) {
	r.must(prepare, cut, persist, commit)
	r.wantFate(prolong, mayHaveRun)
	next := r.final().in(r.epoch + 1)
	next.must(prepare, cut, destroy)
	r.wantFate(prolong, mayHaveRun)
	next.wantFate(prolong, mayHaveRun)
}

func stayUnderSuccessor(r rig) {
	r = r.final()
	r.must(prepare, cut, persist)
	second := r.as(1, 2)
	second.must(commit)
	second.wantFate(prolong, mayHaveRun)
	r.want(fault.Stale, prolong, resume)
	second.wantFate(resume, mayHaveRun)
	r.wantRunning()
	second.in(r.epoch+1).must(prepare, cut)
	second.in(r.epoch+1).wantFate(prolong, paused)
}
