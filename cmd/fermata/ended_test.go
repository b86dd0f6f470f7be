package main

import (
	"strings"
	"testing"

	"fermata/cmd/internal/operatortest"
	"fermata/protocol/api"
)

func TestWait_GivesUpOnlyAGuestThatStaysDead(t *testing.T) {
	recovery := func(phase string, ending api.GuestEnding) func(*api.Cluster) {
		return func(c *api.Cluster) {
			c.Recovery.Policy.Mode, c.Recovery.Phase, c.Guests[0].Ending = "auto", phase, ending
		}
	}
	const panicked, off = api.GuestEnding_GUEST_ENDING_PANICKED, api.GuestEnding_GUEST_ENDING_POWERED_OFF
	for name, c := range map[string]struct {
		edit    func(*api.Cluster)
		givesUp bool
	}{
		"no recovery":        {func(*api.Cluster) {}, true},
		"it has powered off": {recovery("", off), true},
		"recovery has ended": {recovery("abandoned", panicked), true},
		"recovery is due":    {recovery("pending", panicked), false},
		"it is unnoticed":    {recovery("", panicked), false},
		"a rollback":         {func(c *api.Cluster) { c.State = api.ClusterState_CLUSTER_STATE_STARTING }, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, guests := operatortest.WithGuests(t)
			s.Edit = c.edit
			if guests.Refuse("b", 4); c.givesUp {
				guests.Refuse("b", 1000)
			}
			r := fermata(t, s, "cluster", "wait", "demo", "--timeout", "30s")
			if c.givesUp != (r.status == 11 && strings.Contains(r.stderr, "guest b has ended: it powered itself off")) ||
				c.givesUp == (r.status == 0) {
				t.Errorf("%+v", r)
			}
		})
	}
}

func TestShutdown_AsksNoGuestUnlessItCanAskAll(t *testing.T) {
	for line, says := range map[string]string{
		"cluster stop demo -y --shutdown":            "guest a lacks cloud_init or a gateway",
		"down demo -y --shutdown":                    "guest a lacks cloud_init or a gateway",
		"cluster stop demo -y --shutdown-timeout 1s": "needs --shutdown",
	} {
		s := operatortest.New(t) // it has no logins, which would reach this machine's own poweroff
		s.Edit = func(c *api.Cluster) {
			c.SpecYaml = []byte("{name: demo, guests: [{name: a, memory: 1GiB, kernel: /k}]}")
		}
		r := fermata(t, s, strings.Fields(line)...)
		if r.status == 0 || !strings.Contains(r.stderr, says) || harmOf(s) != "" {
			t.Errorf("%s: %+v after the requests %q", line, r, harmOf(s))
		}
	}
}

func TestShutdown_ThatFailsSaysHowCheckpointsGoOn(t *testing.T) {
	s := operatortest.New(t) // it has no logins
	s.Edit = func(c *api.Cluster) {
		c.SpecYaml = []byte(`{name: demo, networks: [{name: n, gateway: true}],
  guests: [{name: a, memory: 1GiB, kernel: /k, cloud_init: true, nics: [{network: n}]},
    {name: b, memory: 1GiB, kernel: /k, cloud_init: true, nics: [{network: n}]}]}`)
		c.Schedule = &api.ScheduleStatus{Schedule: &api.CheckpointSchedule{Every: "5m", Transient: "1m"}}
	}
	r := fermata(t, s, "cluster", "stop", "demo", "-y", "--shutdown", "--shutdown-timeout", "1s")
	const remedy = "have shut down; turn them on again with fermata cluster policy set demo --every 5m --transient 1m"
	if r.status == 0 || !strings.Contains(r.stderr, remedy) {
		t.Errorf("%+v", r)
	}
}
