package trial_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/trial"
	"fermata/protocol/mustrun"
)

// wantOfServices is want for a trial without faults whose guests are services.
func (w *world) wantOfServices(verdict outcome.Verdict, reason, text string) {
	w.t.Helper()
	s := w.stage(text + "\nplans: [{}]")
	s.File.Services = s.Guests
	got, err := trial.Run(w.t.Context(), s, w.order(s))
	if must(w.t, err); got.Verdict != verdict || !strings.Contains(got.Reason, reason) {
		w.t.Errorf("%s\n\tgot %s: %s\n\twant %s: %s", text, got.Verdict, got.Reason, verdict, reason)
	}
}

func TestTests_LastRunIsRepeatedOnlyAfterAnOutage(t *testing.T) {
	mustrun.Need(t, mustrun.Tools)
	w := newWorld(t)
	must(t, os.WriteFile(filepath.Join(w.dir, "m_test.go"), []byte(`package m
import ("os"; "strings"; "testing")
func TestOnce(t *testing.T) {
	if os.Getenv("SAY") == "" { t.Skip() }
	if os.Mkdir(os.TempDir()+"/once", 0o700) == nil {
		for _, said := range strings.Split(os.Getenv("SAY"), "+") { t.Error(said) }
	}
}`), 0o600))
	saying := func(text string) string { return "checks: [{tests: SAY=" + text + " go test -vet=off m_test.go}]" }
	w.wantOfServices(pass, "", saying("EOF"))
	w.wantOfServices(open, "reconnect", saying("4-after-reconnect"))
	w.wantOfServices(fail, "lost", saying("lost"))
	w.wantOfServices(open, "lost; later", saying("lost+EOF"))
	w.wantOfServices(open, "no tests ran", saying(""))
	w.wantOfServices(pass, "", `checks: [{tests: "if mkdir $TMPDIR/once; then echo EOF; exit 1; fi"}]`)
}

func TestServices_NeedTheirWholeConsoles(t *testing.T) {
	w := newWorld(t)
	w.print("a", "a crash may have been here\nand this is left\n")
	w.trimmed = 27
	w.wantOfServices(open, "dropped a part of the console", passes)
}
