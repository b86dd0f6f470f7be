package recovery_test

import (
	"testing"
	"time"

	"fermata/coordinator/recovery"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/fencing"
)

func TestDecide(t *testing.T) {
	now := time.Unix(1e9, 0)
	ago := func(d time.Duration) time.Time { return now.Add(-d) }
	tried := func(attempts int, before time.Duration) store.Recovery {
		return store.Recovery{Attempts: attempts, Tried: ago(before)}
	}
	const private, public = "networks: [{name: lan}]\n", "networks: [{name: lan, uplink: office, outside: allow}]\n"
	for name, c := range map[string]struct {
		networks, fence string
		cluster         store.Cluster
		phase           store.RecoveryPhase
		wait            time.Duration
	}{
		"first failure":              {phase: store.Pending},
		"second failure":             {cluster: store.Cluster{Recovery: tried(1, 4*time.Second)}, phase: store.Pending, wait: 6 * time.Second},
		"third failure":              {cluster: store.Cluster{Recovery: tried(2, 4*time.Second)}, phase: store.Pending, wait: 16 * time.Second},
		"clock was set back":         {cluster: store.Cluster{Recovery: tried(2, -time.Hour)}, phase: store.Pending},
		"crash loop":                 {cluster: store.Cluster{Recovery: tried(3, time.Minute), Checkpoints: store.Checkpoints{Last: now}}, phase: store.Abandoned},
		"slow loop without progress": {cluster: store.Cluster{Recovery: tried(3, time.Hour)}, phase: store.Abandoned},
		"long after the last":        {cluster: store.Cluster{Recovery: tried(3, time.Hour), Checkpoints: store.Checkpoints{Last: now}}, phase: store.Pending},
		"started without fencing":    {networks: public, phase: store.Asked},
		"fenced":                     {networks: public, cluster: store.Cluster{Fencing: fencing.Isolate}, phase: store.Pending},
		"fencing is turned off":      {networks: public, fence: ", fence: off", phase: store.Pending},
	} {
		if c.networks == "" {
			c.networks = private
		}
		s, err := spec.Decode(name, []byte("name: c\nguests: [{name: a, memory: 64MiB, kernel: /k}]\n"+c.networks+"policies: {recovery: {mode: auto}"+c.fence+"}"))
		if err != nil {
			t.Fatal(err)
		}
		d := recovery.Decide(c.cluster, s, recovery.Failure{Causes: spec.NodeLost, Text: "lost"}, now)
		if restart := c.phase == store.Pending && c.wait == 0; d.Record.Phase != c.phase || d.Restart != restart || c.wait > 0 && d.Next.Sub(now) != c.wait {
			t.Errorf("%s: %+v, want phase %q after %s", name, d, c.phase, c.wait)
		}
		c.cluster.Recovery = d.Record
		if again := recovery.Decide(c.cluster, s, recovery.Failure{Causes: spec.NodeLost, Text: "lost"}, now); again != d {
			t.Errorf("%s: the same state leads to %+v, and then to %+v", name, d, again)
		}
	}
}
