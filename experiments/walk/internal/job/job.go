// Package job runs a batch job on the rig of a walk, interrupts it, and judges its results.
package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/coordinator/store"
	"fermata/experiments/internal/containers"
	"fermata/experiments/internal/tree"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
)

// jobScript works in three stages, and waits for a gate after the first two. In each, the second guest appends a part
// of the input to a file, and the first reads it at once and appends it to another.
const jobScript = `set -e
for stage in 1 2 3; do
	ssh g2 "cat $PWD/part$stage >>$PWD/joined && mv $PWD/part$stage $PWD/used$stage"
	cat "used$stage" >>log
	rm "used$stage"
	echo "stage $stage"
	until [ $stage = 3 ] || [ -e /dev/shm/gate$stage ]; do sleep 0.3; done
done
`

const statusPaused = 75

// Walk is what a job needs of the step that runs it.
type Walk struct {
	Ctx      context.Context
	Rig      *rig.Rig
	Rand     *rand.Rand
	GuestDir string

	Log     func(format string, args ...any)
	Saw     func(topic, what string)
	Command func(format string, args ...any) error // runs Fermata as an operator
	// KillAgent kills the agent of a node, which then starts again.
	KillAgent func(*rig.Host) error
	// Await repeats attempt until it succeeds. If its patience ends first, that is a finding of this kind.
	Await func(ctx context.Context, kind model.Kind, attempt func() error) error
}

// batchJob is a job whose two guests share its user's directory.
type batchJob struct {
	Walk
	key, dir, image string
	verb, operands  []string // of its command
	output          *os.File // of all attempts
	site            jobSite
	repeats         int // how often it may repeat lines
}

// Run runs a job through two attempts, often with a prune between them. The first ends with a last checkpoint, or is
// killed after work that its checkpoint lacks. The directory must then be as after one undisturbed run.
func (w Walk) Run(key string) error {
	return w.runIn(key, func(j *batchJob) jobSite { return installedSite{j} })
}

// RunOwn is Run for a job that brings its own daemons.
func (w Walk) RunOwn(key string) error {
	return w.runIn(key, func(j *batchJob) jobSite { return &ownSite{batchJob: j} })
}

func (w Walk) runIn(key string, site func(*batchJob) jobSite) (err error) {
	j := &batchJob{Walk: w, key: key, dir: w.Rig.Path(key, "run"), image: w.Rig.Path(key, "image.oci")}
	j.site, j.verb, j.operands = site(j), []string{"run"}, []string{j.image, "sh", "/job.sh"}
	interrupt, how := j.warn, "saved"
	if w.Rand.IntN(2) == 0 {
		interrupt, how = j.kill, "killed"
	}
	w.Saw("first attempts of jobs", how)
	want, err := j.prepare()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, j.output.Close(), os.RemoveAll(w.Rig.Path(key))) }()
	if err := j.attempt("a", interrupt); err != nil {
		return err
	}
	if w.Rand.IntN(2) == 0 {
		if err := j.site.prune(); err != nil {
			return err
		}
	}
	if err := j.attempt("b", j.finish); err != nil {
		return err
	}
	return cmp.Or(j.judge(want), j.site.judge())
}

// prepare makes the image and the directory. It returns what that must have at the end.
func (j *batchJob) prepare() (want tree.Tree, err error) {
	file := func(content string) tree.File {
		return tree.File{Mode: 0o644, UID: rig.JobUser, GID: rig.JobUser, Names: 1, Content: content}
	}
	inputs, joined := map[string]string{"log": "an earlier run\n"}, ""
	for stage := range 3 {
		part := strings.Repeat(fmt.Sprintln(j.Rand.Uint64()), 1+j.Rand.IntN(10000))
		inputs[fmt.Sprint("part", stage+1)], joined = part, joined+part
	}
	err = j.prepareImage(v1.Config{}, jobScript)
	for name, content := range inputs {
		path := filepath.Join(j.dir, name)
		err = errors.Join(err, os.WriteFile(path, []byte(content), 0o644), os.Chown(path, rig.JobUser, rig.JobUser))
	}
	return tree.Tree{"joined": file(joined), "log": file(inputs["log"] + joined)}, err
}

// prepareImage makes an image with the script in /job.sh, an empty directory, and the file for the output.
func (j *batchJob) prepareImage(config v1.Config, script string) error {
	layer := j.Rig.Path(j.key, "layer") // the guests add BusyBox
	err := errors.Join(j.Rig.OfferJobs(j.Ctx, j.GuestDir), os.MkdirAll(j.dir, 0o755), os.MkdirAll(layer, 0o755),
		os.Chown(j.dir, rig.JobUser, rig.JobUser), os.WriteFile(layer+"/job.sh", []byte(script), 0o644))
	if err == nil {
		err = containers.Write(j.Ctx, j.image, config, layer)
	}
	if err == nil {
		j.output, err = os.OpenFile(j.Rig.Path(j.key, "output"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	}
	return err
}

func (j *batchJob) printed() string {
	text, _ := os.ReadFile(j.output.Name()) // the judge misses it
	return string(text)
}

func (j *batchJob) clusterName() string { return store.JobCluster(rig.JobUser, j.key) }

// running is an attempt in progress.
type running struct {
	cmd   *exec.Cmd
	ended chan struct{} // closed when cmd has its state
}

// attempt runs the job between its prolog and its epilog, while accompany leads it to its end.
func (j *batchJob) attempt(suffix string, accompany func(running) error) error {
	id := j.key + suffix
	cmd, err := j.site.begin(id, append([]string{"--key", j.key, "--memory=192MiB", "--interval=never"}, j.operands...)...)
	if err != nil {
		return err
	}
	cmd.Stdout, cmd.Stderr = j.output, j.output
	if err := cmd.Start(); err != nil {
		return err
	}
	r := running{cmd, make(chan struct{})}
	go func() {
		defer close(r.ended)
		_ = cmd.Wait() // endsWith looks at the state
	}()
	err = accompany(r)
	rig.KillSession(cmd)
	<-r.ended
	j.Log("  job %s: %s; it has printed %q", id, cmd.ProcessState, j.printed())
	return cmp.Or(err, j.site.end(id))
}

func (r running) hasEnded() bool {
	select {
	case <-r.ended:
		return true
	default:
		return false
	}
}

// awaitLong is await with five times the patience, because the job's guests boot beside those of the walk.
func (j *batchJob) awaitLong(attempt func() error) (err error) {
	for range 5 {
		err = j.Await(j.Ctx, model.Stuck, attempt)
		if found, is := errors.AsType[*model.Finding](err); !is || found.Kind != model.Stuck {
			break
		}
	}
	return err
}

// prints waits until the job has printed some text.
func (j *batchJob) prints(r running, text string) error {
	return j.awaitLong(func() error {
		switch ended := r.hasEnded(); {
		case strings.Contains(j.printed(), text):
			return nil
		case ended:
			return model.FailedStep.Found("the job has ended before %q: %s", text, j.printed())
		}
		return fmt.Errorf("the job has not printed %q", text)
	})
}

func (j *batchJob) endsWith(r running, status int) error {
	return j.awaitLong(func() error {
		if !r.hasEnded() {
			return errors.New("the job does not end")
		}
		if r.cmd.ProcessState.ExitCode() != status {
			return model.FailedStep.Found("the job has %s, want %d: %s", r.cmd.ProcessState, status, j.printed())
		}
		return nil
	})
}

func (j *batchJob) open(gates string) error {
	return j.site.command("exec", j.clusterName()+"/g1", "--", "touch", gates)
}

// warn lets the job take its last checkpoint, mostly while it works.
func (j *batchJob) warn(r running) error {
	if err := j.prints(r, "stage 1\n"); err != nil {
		return err
	}
	if err := cmp.Or(j.open("/dev/shm/gate1"), r.cmd.Process.Signal(syscall.SIGUSR1)); err != nil {
		return err
	}
	return j.endsWith(r, statusPaused)
}

// kill returns when the job has done a stage since its checkpoint, and leaves it to be killed.
func (j *batchJob) kill(r running) error {
	if err := j.prints(r, "stage 1\n"); err != nil {
		return err
	}
	if err := cmp.Or(j.site.command("checkpoint", j.clusterName()), j.open("/dev/shm/gate1")); err != nil {
		return err
	}
	return j.prints(r, "stage 2\n")
}

func (j *batchJob) finish(r running) error {
	if err := j.prints(r, "fermata: restarted"); err != nil {
		return err
	}
	if err := j.open("/dev/shm/gate1"); err != nil {
		return err
	}
	_ = j.open("/dev/shm/gate2") // the job may end before the answer comes; or else it does not end
	return j.endsWith(r, 0)
}

func (j *batchJob) judge(want tree.Tree) error {
	got, err := tree.Read(j.dir)
	if err != nil {
		return err
	}
	delete(got, ".")
	differences := got.Differences(want)
	lines := slices.DeleteFunc(slices.Collect(strings.Lines(j.printed())), func(line string) bool {
		return strings.HasPrefix(line, "fermata: ")
	})
	if output := strings.Join(lines, ""); output != "stage 1\nstage 2\nstage 3\n" {
		differences = append(differences, fmt.Sprintf("its output is %q", output))
	}
	if differences != nil {
		return model.WrongData.Found("after the job, %s", strings.Join(differences, "; "))
	}
	return nil
}
