package term

import (
	"testing"
	"testing/synctest"
	"time"

	"fermata/protocol/fault"
)

func TestAdmission_WaitsBrieflyForAnOperationThatIsEnding(t *testing.T) {
	for takes, want := range map[time.Duration]fault.Class{lastSteps / 2: fault.None, 2 * lastSteps: fault.Busy} {
		synctest.Test(t, func(t *testing.T) {
			a := newAdmission()
			end, err := a.Claim(t.Context(), "web", Work{Text: "restart"})
			if err != nil {
				t.Fatal(err)
			}
			a.Ending("web")
			defer time.AfterFunc(takes, end).Stop()
			if _, err := a.Claim(t.Context(), "web", Work{Text: "checkpoint"}); fault.ClassOf(err) != want {
				t.Errorf("after an operation that needs %s to end: %v, want class %s", takes, err, want)
			}
		})
	}
}
