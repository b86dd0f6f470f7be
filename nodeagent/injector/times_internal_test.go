package injector

import (
	"testing"
	"time"

	"fermata/nodeagent/fencer"
	"fermata/protocol/api"
	"fermata/protocol/injection"
)

func TestTimes_MakeUpForASlowBeginning(t *testing.T) {
	const arrived = time.Minute
	cut := &api.Fault{Kind: injection.PowerCut, ForMs: 1}
	for begun, want := range map[time.Duration]time.Duration{
		0: arrived, arrived + time.Second: arrived + time.Second, arrived + time.Hour: arrived + maxLag,
	} {
		if got := (&entry{fault: cut, arrived: arrived, begun: begun}).start(); got != want {
			t.Errorf("a fault that has begun at %s counts from %s, want %s", begun, got, want)
		}
	}
	delay := &entry{fault: &api.Fault{Kind: injection.Delay}, arrived: arrived, begun: time.Hour}
	if got := delay.start(); got != delay.begun {
		t.Errorf("a fault on the wire counts from %s, want %s", got, delay.begun)
	}
	if inherited := (&entry{fault: cut, arrived: fencer.Now() - time.Second}); inherited.due() {
		t.Error("the next agent would cut the power after the deadline")
	}
	if hung := (&entry{fault: cut, arrived: fencer.Now() - time.Minute, begun: 1}); hung.due() {
		t.Error("an agent that has hung would cut the power after the sentry's turn")
	}
}
