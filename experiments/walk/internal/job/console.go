package job

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/walk/internal/model"
)

// countScript prints numbers until its gate opens, and then says how many.
const countScript = `n=0
until [ -e /dev/shm/gate ]; do n=$((n+1)); echo "<$n>"; sleep 0.05; done
echo "<last $n>"`

var (
	guests = []string{"g1", "g2"}
	count  = regexp.MustCompile(`<[^<>]*>`)
)

// RunConsoles runs a job whose output is the consoles of its guests. While the job is suspended, an agent is killed,
// and the guests are saved and replaced. The job then pauses, and a second attempt completes it. Its output must have
// each line once, except for the work that a rollback repeats.
func (w Walk) RunConsoles(key string) (err error) {
	j := &batchJob{Walk: w, key: key, dir: w.Rig.Path(key, "run"), image: w.Rig.Path(key, "image.oci")}
	j.site, j.verb, j.operands = installedSite{j}, []string{"job", "run"}, []string{"--container", j.image}
	if err := j.prepareImage(v1.Config{Cmd: []string{"sh", "/job.sh"}}, countScript); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, j.output.Close(), os.RemoveAll(w.Rig.Path(key))) }()
	if err := j.attempt("a", j.replaceUnseen); err != nil {
		return err
	}
	if err := j.attempt("b", j.endCounts); err != nil {
		return err
	}
	return cmp.Or(j.judgeCounts(guests[0]), j.judgeCounts(guests[1]))
}

// replaceUnseen leaves the job no stream with the last lines of its first guests, and then lets it pause.
func (j *batchJob) replaceUnseen(r running) error {
	if err := cmp.Or(j.prints(r, "g1: <3>"), j.prints(r, "g2: <3>")); err != nil {
		return err
	}
	then, again := "stop", "restart"
	if j.repeats = j.Rand.IntN(2) == 0; j.repeats { // that is mostly done in place
		then, again = "run", "rollback"
	}
	j.Saw("ways to replace the guests of jobs", again)
	if err := cmp.Or(r.cmd.Process.Signal(syscall.SIGSTOP), j.KillAgent(j.Rig.Nodes[j.Rand.IntN(2)])); err != nil {
		return err
	}
	for _, args := range [][]string{{"checkpoint", j.clusterName(), "--then", then}, {again, j.clusterName()}} {
		if err := j.awaitLong(func() error { return j.Rig.Command(j.Ctx, args...).Run() }); err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
	}
	if err := cmp.Or(r.cmd.Process.Signal(syscall.SIGUSR1), r.cmd.Process.Signal(syscall.SIGCONT)); err != nil {
		return err
	}
	return j.endsWith(r, statusPaused)
}

func (j *batchJob) endCounts(r running) error {
	if err := j.prints(r, "fermata: restarted"); err != nil {
		return err
	}
	for _, guest := range guests { // a guest may end before the answer comes; or else the job does not end
		_ = j.site.command("exec", j.clusterName()+"/"+guest, "--", "touch", "/dev/shm/gate")
	}
	return j.endsWith(r, 0)
}

// judgeCounts joins the lines of a guest, because a checkpoint may cut one in two.
func (j *batchJob) judgeCounts(guest string) error {
	var text strings.Builder
	for line := range strings.Lines(j.printed()) {
		if own, is := strings.CutPrefix(line, guest+": "); is {
			text.WriteString(strings.TrimSuffix(own, "\n"))
		}
	}
	counts := count.FindAllString(text.String(), -1) // the first attempt has seen some
	next, mayRepeat := 1, j.repeats
	for i, got := range counts {
		if n, err := strconv.Atoi(strings.Trim(got, "<>")); err == nil && n < next && mayRepeat {
			next, mayRepeat = n, false
		}
		want := fmt.Sprintf("<%d>", next)
		if i == len(counts)-1 {
			want = fmt.Sprintf("<last %d>", next-1)
		}
		if next++; got != want {
			return model.WrongData.Found("the job's output has %s of guest %s where %s belongs", got, guest, want)
		}
	}
	return nil
}
