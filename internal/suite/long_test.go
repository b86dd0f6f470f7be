package main

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestParts_PassOnlyByRunning(t *testing.T) {
	const skip = "t.Sk" + "ip()" // in two pieces, because it is no skip of this test
	enterModule(t, map[string]string{
		"p/a_test.go": "//go:build never\n\n" + header + longTest("Hidden", "1", ""),
		"p/b_test.go": header + longTest("GoodNot", "1", "t.Fail()") + longTest("Skips", "1", skip) +
			longTest("Good", "2", ""),
	})
	wantRun(t, "long", false, "^good .* passed$", "3 of 4 .* PARTS='hidden goodnot skips'$")
	wantRun(t, "long g*d", true, "^good .* passed$")
	wantRun(t, "long good god", false, `\Ano part is named "god"`)
	wantRun(t, "parts", true, "^together +5 min")
}

func TestParts_NeedAnEstimateAndANameOfTheirOwn(t *testing.T) {
	for text, complaint := range map[string]string{
		"func TestLong_A(*testing.T) {}":                  "must say",
		longTest("A", "16", ""):                           "from 1 to 15",
		longTest("Ab", "1", "") + longTest("AB", "1", ""): "rename one",
	} {
		enterModule(t, map[string]string{"p/p_test.go": header + text})
		wantRun(t, "test", false, complaint)
	}
}

func TestShare_KeepsToItsTime(t *testing.T) {
	enterModule(t, map[string]string{"p/p_test.go": header + longTest("A", "15", "") + longTest("B", "15", "")})
	wantRun(t, "share HEAD", true, "make test-long PARTS='[ab]'$", "passed$")
	wantRun(t, "share HEAD 14", true, "not run")
	var out strings.Builder
	must(t, testParts([]part{{"p", "TestLong_A", time.Minute}, {"p", "TestLong_B", time.Minute}}, time.Minute, &out))
	if text := out.String(); strings.Contains(text, "TestLong_B") || !strings.Contains(text, "not run") {
		t.Errorf("%q: want the second part left out, and named", text)
	}
}

func TestShare_ReachesEveryPart(t *testing.T) {
	all, err := ownTree(t).parts()
	must(t, err)
	seen := map[part]bool{}
	for commit := range 1000 {
		share := shareOf(all, strconv.Itoa(commit))
		var length time.Duration
		for _, p := range share {
			seen[p] = true
			length += p.estimate
		}
		if length == 0 || length > 15*time.Minute || !slices.Equal(share, shareOf(all, strconv.Itoa(commit))) {
			t.Fatalf("%v: want up to 15 minutes, and the same each time", share)
		}
	}
	if len(seen) != len(all) {
		t.Errorf("%d of %d parts were chosen", len(seen), len(all))
	}
}
