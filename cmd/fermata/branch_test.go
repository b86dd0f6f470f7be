package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"fermata/cmd/internal/operatortest"
	"fermata/protocol/fault"
)

func TestBranch_PrintsThoseThatRunAfterAFailure(t *testing.T) {
	r := fermata(t, operatortest.New(t), "branch", "demo@1", "--as", "trial", "--count", "4", "-o", "json")
	var doc struct{ Branches []struct{ Cluster string } }
	err := json.NewDecoder(strings.NewReader(r.stdout)).Decode(&doc)
	if err != nil || fmt.Sprint(doc.Branches) != "[{trial-1} {trial-2}]" {
		t.Errorf("%v, %q", err, r.stdout)
	}
	if r.status != fault.NoSpace.ExitCode() || !strings.Contains(r.stderr, "trial-3: no node has room") {
		t.Errorf("status %d, %q", r.status, r.stderr)
	}
}

func TestBranch_RefusesMistakesWithoutACall(t *testing.T) {
	for line, want := range map[string]string{
		"demo --as trial":              "want CLUSTER@EPOCH",
		"demo@1":                       `"as" not set`,
		"demo@1 --as=":                 "--as is empty",
		"demo@1 --as trial --count 0":  "want 1 to 1000",
		"demo@1 --as trial --count 1k": "--count",
	} {
		server := operatortest.New(t)
		r := fermata(t, server, append([]string{"branch"}, strings.Fields(line)...)...)
		if r.status != fault.Invalid.ExitCode() || !strings.Contains(r.stderr, want) || len(server.Requests()) > 0 {
			t.Errorf("%s: status %d, %q; want %q", line, r.status, r.stderr, want)
		}
	}
}
