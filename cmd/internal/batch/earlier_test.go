package batch

import (
	"io"
	"os/exec"
	"strings"
	"testing"

	"fermata/cmd/internal/batch/order"
)

func TestSteps_NoticeThatTheScriptHasDestroyedEarlierResults(t *testing.T) {
	for name, c := range map[string]struct {
		between, top       string
		finishes, delivers bool
		fails, says        string
	}{
		"untouched":          {},
		"removed":            {top: "rm a", fails: "began: a"},
		"emptied":            {top: ": >a", fails: "began: a"},
		"overwritten":        {top: "echo 0 >a", fails: "began: a"},
		"written alike":      {top: "echo 1 >a"},
		"appended to":        {top: "echo 2 >>a"},
		"compressed":         {between: "mv a a.gz"},
		"by its own results": {top: "rm a", delivers: true, says: "began: a"},
		"nothing unfinished": {top: "rm a", finishes: true, says: "again: a"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			var said strings.Builder
			enter := func(restarts int, before, command string) (*runner, step) {
				must(t, exec.CommandContext(t.Context(), "sh", "-c", before).Run())
				r := attemptOf(t, "7", restarts, io.Discard)
				r.env.Stderr, r.script.Command = &said, []string{command}
				r.steps = &steps{batchScript: batchScript{dir: ".", restarts: restarts, order: order.Script{Kind: order.Fixed}}}
				e, err := r.enterStep(t.Context())
				must(t, err)
				return r, e
			}
			r, _ := enter(0, "echo 1 >a; touch -d 2001-01-01 a", "a")
			must(t, r.watchEarlier())
			r.script.Delivered([]string{"a"})
			r.leaveStep(step{Ended: true})
			r, _ = enter(0, c.between, "b")
			if must(t, r.watchEarlier()); c.delivers {
				r.script.Delivers()
			}
			r.leaveStep(step{Paused: !c.finishes, Ended: c.finishes})

			r, e := enter(1, c.top, "a")
			must(t, r.repeatStep(t.Context(), e))
			var err error
			if r, e = enter(1, "", "b"); !e.Ended {
				err = r.watchEarlier()
			}
			if (err != nil) != (c.fails != "") || err != nil && !strings.Contains(err.Error(), c.fails) {
				t.Errorf("got %v, want %q", err, c.fails)
			}
			if got := said.String(); strings.Contains(got, "gone") != (c.says != "") || !strings.Contains(got, c.says) {
				t.Errorf("it says %q, want %q", got, c.says)
			}
		})
	}
}
