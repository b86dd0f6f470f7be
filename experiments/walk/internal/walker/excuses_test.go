package walker

import (
	"slices"
	"testing"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/plan"
)

func TestDisturbances_NameSteps(t *testing.T) {
	for _, name := range excuse.Steps() {
		if !slices.Contains(Names(), name) {
			t.Errorf("there is no step %s", name)
		}
	}
	for _, s := range steps {
		if s.role == plan.Fault && !slices.Contains(excuse.Steps(), s.name) {
			t.Errorf("the fault %s needs a row in disturbances", s.name)
		}
	}
}
