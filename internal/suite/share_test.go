package main

import (
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// enterParts changes to a repository in which the part a depends on lib, and the part b on nothing else.
func enterParts(t *testing.T, bodyOfB string) {
	t.Helper()
	enterModule(t, map[string]string{
		"lib/p.go":    "package p\n",
		"a/p_test.go": header + "import _ \"fermata/lib\"\n" + longTest("A", "15", ""),
		"b/p_test.go": header + "import \"os\"\nvar _ os.File\n" + longTest("B", "15", bodyOfB),
	})
}

func wantRecorded(t *testing.T, names ...string) {
	t.Helper()
	head, err := commitOf("HEAD")
	must(t, err)
	want := map[string]string{}
	for _, name := range names {
		want[name] = head[:12]
	}
	got, err := readRecord()
	must(t, err)
	if !maps.Equal(got, want) {
		t.Errorf("the record has %v, want %v", got, want)
	}
}

func TestShare_FollowsTheChangesSinceEachPass(t *testing.T) {
	enterParts(t, "")
	wantRun(t, "long b", true)
	wantRun(t, "share HEAD", true, "PARTS='a'$", "^a .* no known pass")
	wantRecorded(t, "a", "b")
	shell(t, "touch notes.md; "+commitAll)
	wantRun(t, "share HEAD", true, "is empty")
	shell(t, "echo package p | tee lib/q.go >lib/r.go; touch b/data; "+commitAll)
	wantRun(t, "parts", true, "^a .* 2 files changed", "^b .* 1 file changed")
	wantRun(t, "share HEAD", true, "PARTS='a'$")
	wantRun(t, "share HEAD", true, "PARTS='b'$")
	wantRecorded(t, "a", "b")
}

func TestShare_WorksInAShallowClone(t *testing.T) {
	enterParts(t, "")
	wantRun(t, "long", true)
	shell(t, commitAll+`; git clone -q --depth 1 "file://$PWD" build/clone`)
	t.Chdir("build/clone")
	wantRun(t, "share HEAD", true, "no known pass", "passed$")
}

func TestRecord_HasOnlyPassesOfCommittedFiles(t *testing.T) {
	enterParts(t, "")
	shell(t, "echo >>lib/p.go")
	wantRun(t, "long", true, "^a .* not recorded: lib/p.go differs")
	wantRecorded(t, "b")
	for _, c := range []struct {
		before, body, says string
		passes             bool
	}{
		{"", "t.Fail()", "FAILED", false},
		{"", `os.WriteFile("data", nil, 0o600)`, "not recorded: b/data", true},
		{"touch b/data", `os.Remove("data")`, "not recorded: b/data", true},
	} {
		enterParts(t, c.body)
		shell(t, c.before)
		wantRun(t, "long b", c.passes, c.says)
		wantRecorded(t)
	}
}

func TestRecord_HasNoPassThatMayHaveSkippedCases(t *testing.T) {
	enterParts(t, "")
	t.Setenv("FERMATA_MUST_RUN", "qemu")
	wantRun(t, "long b", true, "not recorded: FERMATA_MUST_RUN=qemu")
	wantRecorded(t)
}

func TestRecord_RefusesALineWithoutAHash(t *testing.T) {
	enterParts(t, "")
	shell(t, "mkdir .ci; echo a HEAD >"+recordFile)
	wantRun(t, "parts", false, recordFile+":1: ")
}

func TestRecord_OfThisTreeIsReadable(t *testing.T) {
	text, err := os.ReadFile("../../.ci/passed")
	must(t, err)
	t.Chdir("../..")
	if _, err := readRecord(); err != nil || !strings.HasPrefix(string(text), recordHeader) {
		t.Errorf("%v; it has %q", err, text)
	}
}

func TestShare_RanksByExposure(t *testing.T) {
	exposures := map[string]exposure{"none": 0, "few": 3, "many": 40, "more": 50, "most": 100, "new": neverPassed}
	all := []part{{name: "fuzz", kind: fuzzing, estimate: fuzzEstimate}, {name: "fuzzed", kind: fuzzing}}
	for name := range exposures {
		all = append(all, part{name: name, estimate: 4 * time.Minute})
	}
	exposures["fuzz"] = 1
	shares := map[string]bool{}
	for commit := range 100 {
		shares[namesOf(shareOf(all, exposures, strconv.Itoa(commit), shareLength))] = true
	}
	want := []string{"new most many fuzz", "new most more fuzz"}
	if got := slices.Sorted(maps.Keys(shares)); !slices.Equal(got, want) {
		t.Errorf("the shares are %q, want %q", got, want)
	}
}

func TestShare_HasAPlaceForAPartWithFewFiles(t *testing.T) {
	all := []part{{name: "model", dirs: []string{"protocol/cut"}, estimate: time.Minute}}
	exposures := map[string]exposure{"model": 1}
	for i := range 20 {
		all = append(all, part{name: strconv.Itoa(i), dirs: []string{"experiments/trials"}, estimate: time.Minute})
		exposures[strconv.Itoa(i)] = 3
	}
	if share := shareOf(all, exposures, "commit", shareLength); len(share) != 15 || share[1].name != "model" {
		t.Errorf("the share is %s, want 15 parts with model as the second", namesOf(share))
	}
}

func TestShare_ReachesEveryPartButTheMeasurements(t *testing.T) {
	all, err := ownTree(t).parts()
	must(t, err)
	exposures, seen := map[string]exposure{}, map[string]bool{}
	for _, p := range all {
		exposures[p.name] = neverPassed
	}
	for commit := range 2000 {
		share := shareOf(all, exposures, strconv.Itoa(commit), shareLength)
		var length time.Duration
		for _, p := range share {
			seen[p.name] = true
			length += p.estimate
		}
		again := shareOf(all, exposures, strconv.Itoa(commit), shareLength)
		if length == 0 || length > 15*time.Minute || namesOf(share) != namesOf(again) {
			t.Fatalf("%v: want up to 15 minutes, and the same each time", share)
		}
	}
	for _, p := range all {
		if seen[p.name] == (p.kind == measurement) {
			t.Errorf("%+v: chosen is %t", p, seen[p.name])
		}
	}
	if !slices.ContainsFunc(all, func(p part) bool { return p.name == "lostwork" && p.kind == measurement }) {
		t.Error("lostwork is no measurement; has the table in experiments/README.md changed its form?")
	}
	if !seen["site"] || !seen["crashes"] {
		t.Error("site or crashes is never chosen, although they are proofs")
	}
}
