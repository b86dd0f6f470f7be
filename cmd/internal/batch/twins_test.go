package batch

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"fermata/cmd/internal/batch/order"
	"fermata/protocol/fault"
)

// A loop makes one call in each turn. The first attempt finishes some turns, and may be requeued during the next.
func TestSteps_ThatLookTheSameAreNeverConfused(t *testing.T) {
	for name, c := range map[string]struct {
		order    order.Kind
		variable string // that has the turn
		finished int
		between  bool // the requeue comes between two calls
		again    int  // the turn with which the second attempt begins
		refused  bool
		warned   bool
	}{
		"a script that cannot skip":   {order: order.Fixed, finished: 2},
		"likewise, between two calls": {order: order.Fixed, finished: 1, between: true},
		"a script that can skip":      {finished: 2, again: 2, refused: true, warned: true},
		"whose words do not differ":   {order: order.Distinct, finished: 1, again: 1, refused: true, warned: true},
		"before its second call":      {finished: 1, between: true, again: 1, refused: true},
		"named turns":                 {order: order.Distinct, variable: order.Variable, finished: 2, again: 2},
		"named, between two calls": {
			order: order.Distinct, variable: order.Variable, finished: 1, between: true, again: 1,
		},
		"an exported variable":        {variable: "CASE", finished: 2, again: 1},
		"exported, between two calls": {variable: "CASE", finished: 2, between: true},
		"exported, with a value anew": {variable: "CASE", finished: 2, between: true, again: 2, refused: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			var said strings.Builder
			call := func(restarts, turn int, end step) (int, error) {
				if c.variable != "" {
					t.Setenv(c.variable, fmt.Sprint(turn))
				}
				r := attemptOf(t, "7", restarts, &said)
				r.env.Stderr = &said
				r.steps = &steps{batchScript: batchScript{dir: ".", restarts: restarts, order: order.Script{Kind: c.order}}}
				_, err := r.enterStep(t.Context())
				if err == nil {
					r.leaveStep(end)
				}
				return r.steps.at, err
			}
			for turn := range c.finished {
				_, err := call(0, turn, step{Ended: true})
				must(t, err)
			}
			if !c.between {
				_, err := call(0, c.finished, step{Paused: true})
				must(t, err)
			}
			if warned := strings.Count(said.String(), order.Variable) == 1; warned != c.warned {
				t.Errorf("the first attempt says %q", said.String())
			}

			at, err := call(1, c.again, step{Ended: true})
			if !c.refused {
				if must(t, err); at != c.again {
					t.Errorf("turn %d is taken for %d", c.again, at)
				}
				return
			}
			if fault.ClassOf(err) != fault.Mismatch {
				t.Errorf("turn %d is taken for %d: %v", c.again, at, err)
			}
			if _, err = call(1, c.again+1, step{Ended: true}); !errors.Is(err, errStepPaused) {
				t.Errorf("the next command gets %v", err)
			}
		})
	}
}
