package spec_test

import (
	"strings"
	"testing"
	"time"

	"fermata/coordinator/spec"
	"fermata/imageio/prune"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

const oneGuest = "name: c\nguests: [{name: a, memory: 64MiB, kernel: /k}]\n"

// canonical returns the canonical form of a specification with one guest and a schedule.
func canonical(t *testing.T, memory string, schedule spec.Schedule) []byte {
	t.Helper()
	s := decode(t, strings.Replace(oneGuest, "64MiB", memory, 1))
	s.Policies.Checkpoint = schedule
	return roundTrip(t, s)
}

func TestSchedule_SurvivesTheAPI(t *testing.T) {
	for _, want := range []spec.Schedule{
		{Every: spec.Never, MTBF: spec.DefaultMTBF},
		{Every: spec.Auto, MTBF: time.Hour},
		{Every: spec.Interval(90 * time.Second), MTBF: spec.DefaultMTBF, Keep: prune.Retention{Last: 1, Hourly: 2, Daily: 3, Weekly: 4, Labelled: true}},
	} {
		if got, err := spec.ScheduleOf(want.API()); err != nil || got != want {
			t.Errorf("%+v, %v; want %+v", got, err, want)
		}
	}
	// A cluster without a schedule is shown with one that can be sent back.
	if _, err := spec.ScheduleOf(spec.Schedule{}.API()); err != nil {
		t.Error(err)
	}
	_, err := spec.ScheduleOf(&api.CheckpointSchedule{Every: "1ms", Mtbf: "often"})
	if fault.ClassOf(err) != fault.Invalid || !strings.Contains(err.Error(), `every: "1ms" is not between 1s`) || !strings.Contains(err.Error(), `mtbf: "often"`) {
		t.Errorf("error %v, want both problems", err)
	}
}

// TestWithPoliciesOf: a restart takes the machines from the checkpoint, but not its schedule.
func TestWithPoliciesOf(t *testing.T) {
	hourly := spec.Schedule{Every: spec.Interval(time.Hour), MTBF: spec.DefaultMTBF}
	for _, now := range []spec.Schedule{{}, hourly} {
		for _, then := range []spec.Schedule{{}, hourly} {
			got, err := spec.WithPoliciesOf(canonical(t, "64MiB", now), canonical(t, "128MiB", then))
			if want := canonical(t, "128MiB", now); err != nil || string(got) != string(want) {
				t.Errorf("%s\n%v; want\n%s", got, err, want)
			}
		}
	}
}

// TestWithSchedule_LeavesNothingBehind: after "cluster policy set --every never", earlier versions
// can read the specification again.
func TestWithSchedule_LeavesNothingBehind(t *testing.T) {
	before := canonical(t, "64MiB", spec.Schedule{})
	now := before
	for _, every := range []string{"10m", "never"} {
		schedule, err := spec.ScheduleOf(&api.CheckpointSchedule{Every: every})
		if err == nil {
			now, err = spec.WithSchedule(now, schedule)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if string(now) != string(before) {
		t.Errorf("%s\nwant\n%s", now, before)
	}
}
