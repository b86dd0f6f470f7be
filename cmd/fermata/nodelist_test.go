package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/operatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// changesOf returns the requests that change nodes, in their order.
func changesOf(server *operatortest.Server) (changes []string) {
	for _, request := range server.Requests() {
		switch r := request.(type) {
		case *api.DrainNodeRequest:
			changes = append(changes, "drain "+r.GetName())
		case *api.CordonNodeRequest:
			changes = append(changes, fmt.Sprint("cordon ", r.GetName(), " ", r.GetCordoned()))
		}
	}
	return changes
}

func TestNodeCommands_TakeLists(t *testing.T) {
	for _, args := range [][]string{
		{"cordon", "node[1-2]"}, {"uncordon", "node2,node1"}, {"show", "node1", "node[1-2]"},
	} {
		r := fermata(t, operatortest.New(t), slices.Concat([]string{"node"}, args, []string{"-o", "json"})...)
		var doc struct{ Nodes []struct{ Name string } }
		if err := json.Unmarshal([]byte(r.stdout), &doc); err != nil || fmt.Sprint(doc.Nodes) != "[{node1} {node2}]" {
			t.Errorf("%v: %v, %q, %q", args, err, r.stdout, r.stderr)
		}
	}
}

func TestNodeDrain_CordonsAllNodesFirst(t *testing.T) {
	server := operatortest.New(t)
	r := fermata(t, server, "node", "drain", "node[1-2]")
	want := []string{"cordon node2 true", "drain node1", "drain node2"}
	if got := changesOf(server); !slices.Equal(got, want) || r.status != fault.Busy.ExitCode() {
		t.Errorf("requests %q, status %d, %q; want %q and busy", got, r.status, r.stderr, want)
	}
	if !strings.Contains(r.stdout, "node node2:\nCLUSTER") {
		t.Errorf("the report does not name its nodes:\n%s", r.stdout)
	}
}

func TestNodeDrain_WithinCordonsAllNodesAndSaysThatTheCoordinatorIsOld(t *testing.T) {
	server := operatortest.New(t)
	r := fermata(t, server, "node", "drain", "node[1-2]", "--within", "2m")
	got := changesOf(server)
	slices.Sort(got[min(2, len(got)):]) // the drains begin at once
	want := []string{"cordon node1 true", "cordon node2 true", "drain node1", "drain node2"}
	if !slices.Equal(got, want) || !strings.Contains(r.stderr, "too old for --within") {
		t.Errorf("requests %q, %q; want %q and a warning", got, r.stderr, want)
	}
}

// The server knows no final checkpoints, like a coordinator of an earlier release.
func TestCheckpoint_ThenStopSucceedsOnlyWithEvidence(t *testing.T) {
	for flags, want := range map[string]fault.Class{
		"stop": fault.Aborted, "halt": fault.Invalid,
		"stop --wait=false": fault.Invalid, "stop --cut coloured": fault.Invalid,
	} {
		r := fermata(t, operatortest.New(t), strings.Fields("checkpoint demo --then "+flags)...)
		if r.status != want.ExitCode() {
			t.Errorf("--then %s: status %d, %q; want %s", flags, r.status, r.stderr, want)
		}
	}
}

func TestNodeCommands_ChangeNothingForAWrongList(t *testing.T) {
	for list, want := range map[string]fault.Class{
		"node[1-3]": fault.NotFound, "node[2-1]": fault.Invalid, ",": fault.Invalid, "n[1-999999999]": fault.Invalid,
	} {
		server := operatortest.New(t)
		if r := fermata(t, server, "node", "drain", list); r.status != want.ExitCode() || changesOf(server) != nil {
			t.Errorf("%s: status %d, %q, requests %q", list, r.status, r.stderr, changesOf(server))
		}
	}
}

func TestPathFlags_DoNotSwallowTheNextFlag(t *testing.T) {
	for _, flag := range []string{"--help", "-h", "--output=json"} {
		r := fermata(t, operatortest.New(t), "cluster", "check", "--file", flag)
		if r.status != fault.Invalid.ExitCode() || !strings.Contains(r.stderr, "the file is missing; write ./"+flag) {
			t.Errorf("%s: status %d, %q", flag, r.status, r.stderr)
		}
	}
}
