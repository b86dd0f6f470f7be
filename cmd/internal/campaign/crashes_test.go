package campaign

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/cmd/internal/campaign/outcome"
)

func TestCrashes_PassOnlyWhenNoStateRemains(t *testing.T) {
	r := newRig(t)
	file := r.file(boots + "checks: [{host: 'true'}]\ndraw: {plans: 3, from: [{kind: power-cut, guests: a, for: 1s}]}")
	for _, c := range []struct {
		states         string
		status, passed int
	}{{"2", exitInconclusive, 2}, {"2", exitInconclusive, 2}, {"3", 0, 3}} {
		got := document[outcome.Campaign](r, c.status, "crashes", file, "--out", r.out, "--states", c.states)
		junit, err := os.ReadFile(filepath.Join(r.out, "junit.xml"))
		must(t, err)
		if got.Passed != c.passed || strings.Contains(string(junit), "<skipped") == (c.status == 0) ||
			len(r.clusters()) > 0 {
			t.Errorf("--states %s: %+v\n%s", c.states, got, junit)
		}
		if said := strings.Join(got.Findings(), " "); !strings.Contains(said, "dirty_expire_centisecs") {
			t.Errorf("the findings do not say how to get unflushed writes: %s", said)
		}
	}
}

func TestCrashes_KeepATypedLoadFromTheirStates(t *testing.T) {
	r := newRig(t)
	const cut = "plans: [{faults: [{kind: power-cut, guests: a, at: 100ms, for: 1s}]}]\nload: [{in: b, type: go}]\n"
	r.want(0, "crashes", "--out", r.out, r.file(boots+cut+"checks: [{host: grep ^partition.--guests.b SEEN}]"))
	const needsIt = boots + cut + "heal: [{in: b, expect: ^guest}]\n"
	e := r.want(exitInconclusive, "crashes", "--out", r.out+"2", r.file(needsIt+"checks: [{host: '! grep part SEEN'}]"))
	if !strings.Contains(e.stdout, "typed in b may have gone on") {
		t.Errorf("%+v", e)
	}
	r.want(exitFailed, "crashes", "--out", r.out+"3", r.file(needsIt+"checks: [{host: 'false'}]"))
}

func TestCrashes_StatesGetTheFilesThatTestsHadAtTheirInstant(t *testing.T) {
	r := newRig(t)
	r.want(0, "crashes", "--out", r.out, r.file(boots+`
load: [{tests: 'touch "$TMPDIR/ledger" $FERMATA_TRIAL_DIR/written'}]
checks: [{tests: 'test -e "$TMPDIR/ledger"'}]
plans: [{faults: [{kind: power-cut, guests: written, at: 1ms, for: 1s}]}]
probes: {written: {host: 'until test -e $FERMATA_TRIAL_DIR/written; do sleep 0.01; done; echo a'}}`))
}
