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
// and the guests are saved and replaced. The job then pauses. Its second attempt is killed while it is suspended, after
// one guest has powered off and a checkpoint has followed. A third completes it. The output must have each line, whole
// and in order. Only a rollback and the kill may repeat some.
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
	if err := j.attempt("b", j.saveUnseen); err != nil {
		return err
	}
	if err := j.attempt("c", j.endCounts); err != nil {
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
	if j.Rand.IntN(2) == 0 { // that is mostly done in place
		then, again, j.repeats = "run", "rollback", 1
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

// restarts returns when so many attempts have said that they have restarted the guests.
func (j *batchJob) restarts(r running, n int) error {
	return j.awaitLong(func() error {
		switch {
		case strings.Count(j.printed(), "fermata: restarted") >= n:
			return nil
		case r.hasEnded():
			return model.FailedStep.Found("the job has %s: %s", r.cmd.ProcessState, j.printed())
		}
		return errors.New("the job does not restart its guests")
	})
}

// saveUnseen returns when a checkpoint has lines that the job has not copied, and leaves it to be killed.
func (j *batchJob) saveUnseen(r running) error {
	if err := j.restarts(r, 1); err != nil {
		return err
	}
	j.repeats++
	if err := r.cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	j.endCount(guests[1])
	if err := j.site.command("exec", j.clusterName()+"/g1", "--", "sleep", "3"); err != nil {
		return err
	}
	return j.awaitLong(func() error { return j.site.command("checkpoint", j.clusterName()) })
}

// endCount lets a guest power off. It may do so before the answer comes; or else the job does not end.
func (j *batchJob) endCount(guest string) {
	_ = j.site.command("exec", j.clusterName()+"/"+guest, "--", "touch", "/dev/shm/gate")
}

func (j *batchJob) endCounts(r running) error {
	if err := j.restarts(r, 2); err != nil {
		return err
	}
	j.endCount(guests[0])
	return j.endsWith(r, 0)
}

func (j *batchJob) judgeCounts(guest string) error {
	var counts []string // the first attempt has seen some
	for line := range strings.Lines(j.printed()) {
		if own, is := strings.CutPrefix(line, guest+": "); is {
			counts = append(counts, count.FindAllString(own, -1)...)
		}
	}
	next, mayRepeat := 1, j.repeats
	for i, got := range counts {
		if n, err := strconv.Atoi(strings.Trim(got, "<>")); err == nil && n < next && mayRepeat > 0 {
			next, mayRepeat = n, mayRepeat-1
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
