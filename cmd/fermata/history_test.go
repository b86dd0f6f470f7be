package main

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/operatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Each leader sends one event before it is deposed.
func TestEvents_FollowsAcrossLeaders(t *testing.T) {
	t.Parallel()
	r := fermata(t, operatortest.New(t), "events", "--follow", "-o", "json")
	var numbers []int
	for line := range strings.Lines(r.stdout) {
		var e struct{ Number int }
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		numbers = append(numbers, e.Number)
	}
	if !slices.Equal(numbers, []int{1, 2, 3}) || r.status != fault.Denied.ExitCode() {
		t.Errorf("events %v, status %d, %q; want each once, and then the error that does not pass", numbers, r.status, r.stderr)
	}
}

func TestExitStatus_OfWhatHasFailedElsewhere(t *testing.T) {
	server := operatortest.New(t)
	for _, c := range []struct {
		args []string
		want fault.Class
		says string
	}{
		{[]string{"operations", "wait", "recovery-a"}, fault.None, "done"},
		{[]string{"operations", "show", "checkpoint-b"}, fault.None, "failed"},
		{[]string{"operations", "wait", "checkpoint-b"}, fault.NoSpace, "the repository is full"},
		{[]string{"node", "drain", "node1"}, fault.Busy, "demo@11"},
	} {
		if r := fermata(t, server, c.args...); r.status != c.want.ExitCode() || !strings.Contains(r.stdout, c.says) {
			t.Errorf("%v: status %d, %q, %q; want %d and %q", c.args, r.status, r.stdout, r.stderr, c.want.ExitCode(), c.says)
		}
	}
}

func TestCheckpoint_FinishBy(t *testing.T) {
	for value, want := range map[string]time.Time{
		"2030-01-02T03:04:05+01:00": time.Date(2030, 1, 2, 2, 4, 5, 0, time.UTC), "2h": time.Now().Add(2 * time.Hour),
	} {
		server := operatortest.New(t)
		succeeds(t, server, "checkpoint", "demo", "--finish-by", value)
		if got := time.Unix(0, server.Requests()[0].(*api.CheckpointRequest).GetFinishByUnixNs()); got.Sub(want).Abs() > time.Hour/2 {
			t.Errorf("--finish-by %s: %s, want %s", value, got, want)
		}
	}
	for _, value := range []string{"noon", "1970-01-01T00:00:00Z", "9999-01-01T00:00:00Z"} {
		if r := fermata(t, operatortest.New(t), "checkpoint", "demo", "--finish-by", value); r.status != fault.Invalid.ExitCode() {
			t.Errorf("--finish-by %s: status %d, %q", value, r.status, r.stderr)
		}
	}
}

// A mistake in one policy must not leave the other one changed.
func TestPolicySet_ChecksBeforeItChanges(t *testing.T) {
	server := operatortest.New(t)
	r := fermata(t, server, "cluster", "policy", "set", "demo", "--every", "5m", "--recover-on", "lunch")
	if r.status != fault.Invalid.ExitCode() || !strings.Contains(r.stderr, "node-lost") || len(server.Requests()) != 1 {
		t.Errorf("status %d, %q, requests %v; want a refusal that lists the kinds, and only a query", r.status, r.stderr, server.Requests())
	}
}
