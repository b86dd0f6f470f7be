package attempt_test

import (
	"testing"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator"
	jobs "fermata/coordinator/job"
	"fermata/protocol/fault"
)

func limitedSite(t *testing.T, limits jobs.Limits) *site {
	s := newSite(t)
	s.reconfigure(func(c *coordinator.Config) { c.JobLimits = limits })
	return s
}

func TestRun_GuestsMustFitTheAllocation(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for _, n := range s.nodes {
		n.LimitJob("1", 20<<20)
	}
	_, err := s.admit(uid, "1", s.nodes[0]).script().wait()
	wantClass(t, err, fault.Invalid, "they need 32 MiB, and the job has 20 MiB")
	packed := specified("guests: [{name: a}, {name: b}]\nplacement: {policy: pack}")
	s.admit(uid, "1", s.nodes[1:]...).script(packed).running()
	if on := s.nodes[1].Running(cluster); len(on) != 1 {
		t.Errorf("node n2 runs %v, want one guest on each node", on)
	}
}

func TestLimits_Clusters(t *testing.T) {
	t.Parallel()
	s := limitedSite(t, jobs.Limits{Clusters: 1})
	s.admit(uid, "1", s.nodes[0]).script().running().preempt()
	_, err := s.admit(uid, "2", s.nodes[0]).script(keyed("second")).wait()
	wantClass(t, err, fault.Denied, "user 1000 has 1 clusters")
	s.admit(uid+1, "3", s.nodes[1]).script(keyed("second")).running()
	finish(s.admit(uid, "4", s.nodes[2]).script().running())
	s.admit(uid, "5", s.nodes[0]).script(keyed("second")).running()
}

func TestLimits_Repository(t *testing.T) {
	for want, limits := range map[string]jobs.Limits{
		"has 2 checkpoints":  {Checkpoints: 1},
		"MiB in checkpoints": {RepositoryBytes: 1},
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			s := limitedSite(t, limits)
			j := s.admit(uid, "1", s.nodes[0]).script().running()
			s.setWork(7)
			for range limits.Checkpoints + 1 {
				must(t, j.checkpoint())
			}
			wantClass(t, j.checkpoint(), fault.NoSpace, want)
			_, err := s.admit(uid, "2", s.nodes[1]).script(keyed("second")).wait()
			wantClass(t, err, fault.Denied, want)
			s.admit(uid+1, "3", s.nodes[1]).script().running().preempt()
			j.kill()
			j.epilog(j.nodes...)
			must(t, s.admit(uid, "4", s.nodes[0]).launch(true).running().checkpoint())
		})
	}
}

func TestLimits_Overlays(t *testing.T) {
	t.Parallel()
	s := limitedSite(t, jobs.Limits{OverlayBytes: 100 << 20})
	disk := func(more string) func(*attempt.Config) {
		return specified("guests: [{name: g, disks: [{name: d, path: /images/a.raw, format: raw" + more + "}]}]")
	}
	_, err := s.admit(uid, "1", s.nodes[0]).script(disk("")).wait()
	wantClass(t, err, fault.Invalid, "disk d of guest g has no quota")
	_, err = s.admit(uid, "2", s.nodes[0]).script(disk(", quota: 101MiB")).wait()
	wantClass(t, err, fault.Invalid, "allows a user 100 MiB")
	s.admit(uid, "3", s.nodes[0]).script(disk(", quota: 60MiB")).running()
	j := s.admit(uid, "4", s.nodes[1]).script(disk(", quota: 60MiB"), keyed("second"), impatient)
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Paused || !j.mentions("have 60 MiB") {
		t.Errorf("the job has ended with %+v and %v, want it to wait for the other", result, err)
	}
}
