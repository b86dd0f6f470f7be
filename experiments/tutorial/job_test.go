package tutorial

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fermata/experiments/internal/world"
)

// TestLong_TutorialOfAJob follows docs/tutorial-job.md. It takes about 3 minutes, in which the job mostly sleeps.
func TestLong_TutorialOfAJob(t *testing.T) {
	w := newWorkstation(t, world.Config{})
	term := w.login(alice)
	term.env = append(term.env, "IMAGE="+w.install(term.debianImage()))
	output := filepath.Join(term.dir, "job.out")
	t.Cleanup(func() {
		if text, err := os.ReadFile(output); t.Failed() && err == nil {
			t.Logf("the job's output:\n%s", text)
		}
	})
	term.follow(contents(t, "../../docs/tutorial-job.md"), map[string]func(string){
		"cat job.out": func(out string) { term.wantIn(out, `^step 1$`, `last checkpoint, because the job's time`) },
		"ls":          func(out string) { term.wantIn(out, `\Ajob.out\nsum.sh\n\z`) },
		"tail":        func(out string) { term.wantIn(out, `^step \d\d?$`) },
		"fermata run --accel": func(string) {
			out := contents(t, output)
			term.wantIn(out, `^fermata: restarted job-`)
			steps := regexp.MustCompile(`(?m)^step \d+\n`).FindAllString(out, -1)
			if strings.Join(steps, "") != term.run("seq -f 'step %g' 100") {
				t.Error("the job's output does not have each step once")
			}
		},
		"cat result.txt": func(out string) { term.wantIn(out, `^the sum is 5050$`) },
	})
	term.wantNothingLeft()
	term.wantIn(term.run("ls -A .fermata/jobs; echo end"), `\Aend$`)
}
