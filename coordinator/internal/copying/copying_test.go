package copying

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
)

func TestTo_CountsARoundThatHasNotChosenYet(t *testing.T) {
	var all Rounds
	all.Begin("undecided", nil)
	all.Begin("here", nil).Chose([]string{"n1", "n2"})
	all.Begin("elsewhere", nil).Chose([]string{"n3"})
	all.Begin("over", nil).End()
	if got := slices.Sorted(maps.Keys(all.To("n2"))); !slices.Equal(got, []string{"here", "undecided"}) {
		t.Error(got)
	}
}

func TestSettle_AbortsOnlyARoundThatGivesWay(t *testing.T) {
	var all Rounds
	var routine *Round
	routine = all.Begin("web", func() { routine.End() })
	if err := routine.Settle(t.Context()); err != nil {
		t.Error(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := all.Begin("web", nil).Settle(ctx); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}
