package spec_test

import (
	"strings"
	"testing"

	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fencing"
)

func TestRecovery_SurvivesEveryConversion(t *testing.T) {
	for policies, want := range map[string]fencing.Policy{
		"{}":                       fencing.Off,
		"{recovery: {mode: ask}}":  fencing.Off,
		"{recovery: {mode: auto}}": fencing.Isolate,
		"{fence: end}":             fencing.End,
		"{fence: off, recovery: {mode: auto, on: [guest-hung, node-lost], attempts: 9, back_off: 1s, reset_after: 0s}}": fencing.Off,
	} {
		p := decode(t, oneGuest+"policies: "+policies).Policies
		sent, err := spec.RecoveryOf(p.RecoveryAPI())
		if err != nil {
			t.Fatal(err)
		}
		stored, err := spec.WithRecovery([]byte(oneGuest), sent)
		if err != nil {
			t.Fatal(err)
		}
		if got := decode(t, string(stored)).Policies; got != p || got.Fencing() != want {
			t.Errorf("%s: %+v with fencing %s, want %+v with %s", policies, got, got.Fencing(), p, want)
		}
		if policies == "{}" && (strings.Contains(string(stored), "recovery") || strings.Contains(string(stored), "fence")) {
			t.Errorf("earlier versions cannot read:\n%s", stored)
		}
	}
}

func TestRecovery_RefusesWhatCannotWork(t *testing.T) {
	const adopted = "name: c\nguests: [{name: a, adopt: /qmp, node: n1}]\n"
	for text, says := range map[string]string{
		oneGuest + "policies: {recovery: {}}":                        "mode is missing",
		oneGuest + "policies: {recovery: {mode: auto, on: []}}":      "at least one",
		oneGuest + "policies: {recovery: {mode: auto, attempts: 0}}": "attempts",
		oneGuest + "policies: {fence: shoot}":                        "isolate",
		adopted + "policies: {recovery: {mode: auto}}":               "adopted",
	} {
		if _, err := spec.Decode("c", []byte(text)); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v, want an error with %q", text, err, says)
		}
	}
	auto, _ := spec.RecoveryOf(&api.RecoveryPolicy{Mode: "auto"})
	if _, err := spec.WithRecovery([]byte(adopted), auto); err == nil {
		t.Error("a cluster of adopted guests has got automatic recovery")
	}
}
