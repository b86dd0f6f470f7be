package trials

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
)

// hooked are the further keys of a guest with hooks. Before each cut, it adds a line to a file without flushing
// it, and the second time it fails. Afterwards, it writes to the same file system, which blocks unless that is thawed.
const hooked = `  guest_agent: true
  disks: [{name: data, path: %s, format: raw}]
  hooks:
    before: [sh, -c, 'test -d /d || { mkdir /d; mount -t ext4 /dev/vda /d; }; echo x >>/d/cuts; test $(wc -l </d/cuts) != 2']
    freeze: true
    after: [sh, -c, 'echo x >/d/thawed && say AFTER >/dev/console']
    timeout: 30s
`

// TestLong_Hooks_NeverLeaveAGuestFrozen uses the real guest agent. Hooks must be undone after a checkpoint, after
// their own failure, after the agent's death, in a guest that was restored, and with final checkpoints.
// It takes about 1 minute.
func TestLong_Hooks_NeverLeaveAGuestFrozen(t *testing.T) {
	r := newRig(t, 1)
	r.app.Count = 1
	base, exported := filepath.Join(t.TempDir(), "base.raw"), filepath.Join(t.TempDir(), "exported.raw")
	if err := run(t.Context(), "mkfs.ext4", "-q", base, "16M"); err != nil {
		t.Fatal(err)
	}
	r.imageFiles = guests.ImageFiles
	r.extra = fmt.Sprintf(hooked, base)
	r.withFailpoints()
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(func(s string) string { return s + "policies: {guest_timeout: 1us}\n" }))
	r.must(nil, "cluster", "start", r.cluster)
	r.ticking(bootBudget)
	thawed := func(times int) {
		t.Helper()
		err := labrun.Poll(t.Context(), stepBudget, fmt.Sprint(times, " lines AFTER"), func() (bool, error) {
			consoles, _ := r.consoles().Read(t.Context()) // which fails while there is no agent
			n := 0
			labrun.Each(consoles[guests.Name(1)], func(l guests.Line) {
				if l.Kind == "AFTER" {
					n++
				}
			})
			return n == times, nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	var first struct {
		ID       string
		Warnings []string
	}
	r.must(&first, "checkpoint", r.cluster, "-o", "json")
	if len(first.Warnings) != 1 || !strings.Contains(first.Warnings[0], "guest_timeout") {
		t.Errorf("warnings %q, want only one about guest_timeout", first.Warnings)
	}
	thawed(1)
	r.must(nil, "checkpoints", "disk", "export", first.ID, guests.Name(1), "data", exported, "-f", "raw")
	if cuts, err := exec.CommandContext(t.Context(), "debugfs", "-R", "cat /cuts", exported).Output(); string(cuts) != "x\n" {
		t.Errorf("the checkpoint's disk has %q (%v); want the line that the freeze has flushed", cuts, err)
	}

	r.refused(fault.Aborted, []string{"g1", "hook before: exit status 1"}, "checkpoint", r.cluster)
	thawed(2)

	r.arm("n1", string(failpoint.AgentAfterPrepare)+"=kill")
	if err := r.Command(t.Context(), r.Output(), nil, "checkpoint", r.cluster); err == nil {
		t.Error("a checkpoint has succeeded although its agent was killed")
	}
	thawed(3)
	r.awaitCalm()

	var restart struct {
		NotStepped []string `json:"clock_not_stepped"`
	}
	r.must(&restart, "rollback", r.cluster, "--step-clock", "-o", "json")
	if len(restart.NotStepped) > 0 {
		t.Errorf("the clock of a frozen guest was not set: %q", restart.NotStepped)
	}
	thawed(1) // on a new console

	r.refused(fault.Aborted, []string{"hook before", "not final"}, "checkpoint", r.cluster, "--then", "stop")
	thawed(2)
	r.arm("n1", string(failpoint.AgentAfterPersist)+"=error")
	r.refused(fault.Internal, []string{"not final"}, "checkpoint", r.cluster, "--then", "stop")
	thawed(3)
	r.arm("n1", "")
	r.checkpoint("--then", "stop")
	r.must(nil, "restart", r.cluster)
	thawed(1)
}
