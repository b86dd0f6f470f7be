package tutorial

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

// TestLong_TutorialOfAJob follows docs/tutorial-job.md. It takes about 3 minutes, in which the job mostly sleeps.
func TestLong_TutorialOfAJob(t *testing.T) {
	term, lab := newContainerTerminal(t, 2)
	guestDir, err := filepath.Abs(mustrun.GuestDir(t))
	term.check(err)
	term.check(os.Chmod(filepath.Dir(lab.Dir), 0o755)) // like /tmp, above the page's lab
	term.env = append(term.env, "IMAGE="+term.debianImage())
	term.run(fmt.Sprintf("mkdir build; ln -s %[1]q %[1]q-init %[2]q build", lab.Fermata, guestDir)) // as in a clone

	output := filepath.Join(lab.Dir, "site", "home", "job.out")
	t.Cleanup(func() {
		if text, err := os.ReadFile(output); t.Failed() && err == nil {
			t.Logf("the job's output:\n%s", text)
		}
	})
	term.follow(contents(t, "../../docs/tutorial-job.md"), map[string]func(string){
		"cat job.out": func(out string) { term.wantIn(out, `^step 1$`, `last checkpoint, because the job's time`) },
		"ls":          func(out string) { term.wantIn(out, `\Ajob.out\nsum.sh\n\z`) },
		"tail":        func(out string) { term.wantIn(out, `^step \d\d?$`) },
		"sh ../batch n2": func(string) {
			out := contents(t, output)
			term.wantIn(out, `^fermata: restarted job-`)
			steps := regexp.MustCompile(`(?m)^step \d+\n`).FindAllString(out, -1)
			if strings.Join(steps, "") != term.run("seq -f 'step %g' 100") {
				t.Error("the job's output does not have each step once")
			}
		},
		"cat result.txt": func(out string) { term.wantIn(out, `^the sum is 5050$`) },
	})
	term.wantIn(term.run("fermata checkpoints list -o json"), `"checkpoints": \[\]`)
}
