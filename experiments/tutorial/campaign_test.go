package tutorial

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"fermata/experiments/internal/world"
)

var (
	// pulled matches an image in a registry, and elided the name of a checkpoint that differs from run to run.
	pulled, elided = regexp.MustCompile(`docker://\S+`), regexp.MustCompile(`first-…@\d+`)
	// kept finds in a report the checkpoint from which all trials start, and then those of the failed ones.
	kept = regexp.MustCompile(`<dt>Checkpoint</dt><dd><code>(first-\S+@\d+)<`)
)

// TestLong_TutorialOfACampaign follows docs/tutorial-campaign.md. It takes about 4 minutes.
func TestLong_TutorialOfACampaign(t *testing.T) {
	w := newWorkstation(t, world.Config{})
	term := w.login(alice)
	image, checkpoint := w.install(term.debianImage()), ""
	term.fillIn = func(text string) string {
		return elided.ReplaceAllLiteralString(pulled.ReplaceAllLiteralString(text, image), checkpoint)
	}
	term.follow(contents(t, "../../docs/tutorial-campaign.md"), map[string]func(string){
		"fermata campaign run": func(out string) {
			term.wantIn(out, `^2 +power cut +fail +3 of 3 `, `^1 +pause +pass +1 of 1 `, `/data/result: No such file`)
			report, err := os.ReadFile(filepath.Join(term.dir, "first.results", "report.html"))
			term.check(err)
			named := kept.FindAllSubmatch(report, 2)
			if len(named) < 2 {
				t.Fatalf("the report names no checkpoint of a trial:\n%s", report)
			}
			checkpoint = string(named[1][1])
		},
		"fermata exec broken":     func(out string) { term.wantIn(out, `\A(g1: )?\.\n(g1: )?\.\.\n\z`) },
		"fermata campaign repeat": func(out string) { term.wantIn(out, `^2 +power cut +fail +1 of 1 `) },
		"fermata campaign run first.yaml --set FLUSH=sync": func(out string) {
			term.wantIn(out, `^2 +power cut +pass +1 of 1 `, `^1 +pause +pass +1 of 1 `)
		},
	})
	term.wantNothingLeft()
	term.run("fermata lab start")
	term.wantNoClusters()
	term.wantIn(term.run("fermata checkpoints list -o json"), `"checkpoints": \[\]`)
}
