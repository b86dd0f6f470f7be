package trials

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"fermata/experiments/internal/containers"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// containerJobs runs jobs of an ordinary user on n1, in the directory home.
type containerJobs struct {
	*rig
	home string
	last *int     // ID of a job
	pipe *os.File // if set, it gets all output of a job
}

func newContainerJobs(t *testing.T) containerJobs {
	r := newContainerRig(t, 1)
	j := containerJobs{rig: r, home: filepath.Join(r.Dir, "home"), last: new(int)}
	r.check(run(r.Context(), "sh", "-ec", `cd "$0"; chmod 755 . nodes nodes/n1; install "$1" fermata
install "${1%/*}/fermata-init" .; install -d -m 700 -o "$3" home
cp "$2/vmlinuz" .; mkdir modules; cp -al "$2"/modules/* modules 2>/dev/null || cp -a "$2"/modules/* modules`,
		r.Dir, r.Fermata, mustrun.GuestDir(t), strconv.Itoa(nobody)))
	return j
}

// begin starts a job. end waits for it, and compares its status and its output.
func (j containerJobs) begin(args ...string) (job *exec.Cmd, output func() string, end func(int, ...string)) {
	j.Helper()
	*j.last++
	id, user, node := strconv.Itoa(*j.last), strconv.Itoa(nobody), filepath.Join(j.Dir, "nodes", "n1")
	hook := func(args ...string) {
		args = append(args, "--job", id, "--config", node+"/agent.yaml")
		j.check(run(context.WithoutCancel(j.Context()), j.Fermata, args...))
	}
	hook("job", "begin", "--user", user)
	ctx, cancel := context.WithTimeout(j.Context(), 2*bootBudget)
	job = exec.CommandContext(ctx, "nsenter", append([]string{"-t", j.agentPID("n1"), "-n", "-S", user, "-G", user,
		"env", "--default-signal", j.Dir + "/fermata", "job", "run", "--job", id, "--interval", "never"}, args...)...)
	job.Dir, job.Env = j.home, []string{
		"PATH=/usr/bin:/bin", "FERMATA_JOBS_DIR=" + node + "/jobs",
		"FERMATA_CONTAINER_CACHE=" + j.Dir + "/containers", "FERMATA_CONTAINER_KERNEL=" + j.Dir + "/vmlinuz",
	}
	file, err := os.Create(filepath.Join(j.Dir, "job.out"))
	j.check(err)
	job.Stdout, job.Stderr = cmp.Or(j.pipe, file), cmp.Or(j.pipe, file)
	j.check(job.Start())
	finish := sync.OnceFunc(func() {
		_ = job.Wait() // the status says it
		cancel()
		hook("job", "end")
	})
	j.Cleanup(finish)
	j.check(file.Close())
	output = func() string {
		all, err := os.ReadFile(file.Name())
		j.check(err)
		return string(all)
	}
	return job, output, func(status int, patterns ...string) {
		j.Helper()
		if finish(); job.ProcessState.ExitCode() != status {
			j.Errorf("job %q: %v, want status %d:\n%s", args, job.ProcessState, status, output())
		}
		for _, pattern := range patterns {
			if !regexp.MustCompile("(?m)" + pattern).MatchString(output()) {
				j.Errorf("job %q: its output lacks %q:\n%s", args, pattern, output())
			}
		}
	}
}

func (j containerJobs) want(status int, pattern string, args ...string) {
	j.Helper()
	_, _, end := j.begin(args...)
	end(status, pattern)
}

// pauseAt lets a job run until it has printed a line, and then tells it that its time is up.
func (j containerJobs) pauseAt(line string, args []string, patterns ...string) {
	j.Helper()
	job, output, end := j.begin(args...)
	j.until(line, func() bool {
		if strings.Contains(output(), "fermata: job run") {
			j.Fatal(output())
		}
		return strings.Contains(output(), line)
	})
	j.check(job.Process.Signal(syscall.SIGUSR1))
	end(paused, patterns...)
}

// It takes about 1 minute.
func TestLong_Container_JobKeepsItsImage(t *testing.T) {
	j := newContainerJobs(t)
	image := j.writeImage("old")
	// The entry point must not run. Its argument tells it from the sleeps of the job's own scripts.
	const script = `entry=$(for p in $(pidof sleep); do xargs -0 </proc/$p/cmdline; done 2>/dev/null | grep 4711)
echo "begun in $PWD with $1 and $entry"
until [ -e /tmp/go-on ]; do sleep 0.2; done; cat data >result; tail /dev/zero; exit 0`
	j.check(errors.Join(os.WriteFile(j.home+"/solve.sh", []byte(script), 0o644), os.Mkdir(j.home+"/inputs", 0o755)))
	args := []string{
		"--key", "k", "--memory", "160MiB", "--container", image, "--in", "inputs", "--", "sh", "solve.sh", "a",
	}
	j.pauseAt("begun in", args, `^begun in /app with a and $`, "files of their own in inputs", "also copying solve.sh")
	j.want(fault.Mismatch.ExitCode(), "only one has a COMMAND", args[:6]...)
	j.pauseAt("restarted", append([]string{"--disk-size", "1GiB"}, args...), "changes to the containers have no effect")
	j.writeImage("new")
	j.pauseAt("restarted", args, "changes to the image have no effect")

	j.check(os.RemoveAll(image))
	_, output, end := j.begin(args...)
	j.until("the restart", func() bool { return strings.Contains(output(), "does no harm") })
	j.wantOf("job-65534-k/g1", "touch /tmp/go-on", 0, "")
	end(0, "guest g1 has run out of memory")
	if got, err := os.ReadFile(filepath.Join(j.home, "result")); string(got) != "old" {
		t.Errorf("the result is %q, %v", got, err)
	}
	if left, err := os.ReadDir(j.home); len(left) != 3 {
		t.Errorf("the job has left %v, %v", left, err)
	}
}

func TestContainer_JobEndsWithItsEntryPoint(t *testing.T) {
	j := newContainerJobs(t)
	image := filepath.Join(j.Dir, "image")
	args := []string{"--key", "k", "--memory", "128MiB", "--container", image}
	build := func(entryPoint ...string) {
		j.check(containers.Write(j.Context(), image, v1.Config{Entrypoint: entryPoint},
			j.tree(map[string]string{"sh": "busybox"})))
	}
	build()
	j.want(2, "no entry point", args...)
	if left, err := os.ReadDir(j.home); len(left) > 0 || err != nil { // it would decide the size of the next job
		t.Errorf("the job has left %v, %v", left, err)
	}
	build("/sh", "-c", "cat; [ -t 1 -o -t 2 ] || echo failing >/dev/stderr; exit 3")
	j.want(3, "^failing$", args...)
	// Without a checkpoint, the earlier image must not run in place of one that is missing.
	j.check(os.RemoveAll(image))
	j.want(3, "there is no checkpoint to continue.*no such file", args...)
	build("/sh", "-c", "echo mended")
	j.want(0, "^mended$", args...)
}

// TestLong_Container_JobRunsTheImagesProgram has a SIF without a shell, whose program has the name of one of BusyBox's.
// It takes about 1 minute.
func TestLong_Container_JobRunsTheImagesProgram(t *testing.T) {
	mustrun.Need(t, mustrun.Containers)
	j := newContainerJobs(t)
	image := filepath.Join(j.Dir, "image.sif")
	j.check(containers.WriteSIF(j.Context(), image, j.tree(map[string]string{
		"opt/sort":                             "#!/bin/sh\necho \"own sort of $ORIGIN\"; kill -TERM $$",
		".singularity.d/env/90-environment.sh": "export ORIGIN=sif PATH=/opt; conda activate",
	})))
	j.check(os.Chmod(image, 0o644))
	_, _, end := j.begin("--memory", "128MiB", "--container", image, "--", "sort")
	end(143, "^own sort of sif$", `fermata-init: "conda": .*not found`)
}

func TestContainer_JobLosesNoLines(t *testing.T) {
	j := newContainerJobs(t)
	image := filepath.Join(j.Dir, "image")
	counts := v1.Config{Entrypoint: []string{"/sh", "-c", `while n=$((n+1)); do echo "<$n>"; /sleep 0.01; done`}}
	j.check(containers.Write(j.Context(), image, counts, j.tree(map[string]string{"sh": "busybox", "sleep": "busybox"})))
	args, shown := []string{"--key", "k", "--memory", "128MiB", "--container", image}, 0
	// attempt lets a job print new lines, and then calls leave. Its file was emptied, so it has all attempts' lines.
	attempt := func(mayRepeat bool, status int, leave func(*os.Process) error) {
		job, output, end := j.begin(args...)
		j.until("the job prints", func() bool { return strings.Contains(output(), fmt.Sprintf("<%d>\n", shown+100)) })
		j.check(leave(job.Process))
		end(status)
		shown = 0
		for _, line := range regexp.MustCompile(`(?m)^<(\d+)>$`).FindAllStringSubmatch(output(), -1) {
			n, _ := strconv.Atoi(line[1]) // digits
			if n > shown+1 || n <= shown && !mayRepeat {
				j.Fatalf("%d follows %d:\n%s", n, shown, output())
			}
			shown, mayRepeat = n, mayRepeat && n > shown
		}
	}
	hangUp := func(job *os.Process) error { return job.Signal(syscall.SIGHUP) }
	attempt(false, paused, hangUp)
	attempt(false, -1, func(job *os.Process) error {
		j.check(job.Signal(syscall.SIGSTOP))
		j.wantOf("job-65534-k/g1", "/sleep 1", 0, "")
		j.must(nil, "checkpoint", "job-65534-k")
		return job.Kill()
	})
	attempt(true, paused, hangUp)
}

// It takes about 2 minutes.
func TestLong_Container_JobIsSavedIfItsReaderStalls(t *testing.T) {
	for name, command := range map[string][]string{"consoles": nil, "command": {"--", "/sh", "-c", "/yes"}} {
		t.Run(name, func(t *testing.T) {
			j := newContainerJobs(t)
			image := filepath.Join(j.Dir, "image")
			j.check(containers.Write(j.Context(), image, v1.Config{Entrypoint: []string{"/yes"}},
				j.tree(map[string]string{"sh": "busybox", "yes": "busybox"})))
			args := append([]string{"--key", "k", "--memory", "128MiB", "--container", image}, command...)
			unread, pipe, err := os.Pipe()
			j.check(err)
			defer unread.Close()
			defer pipe.Close()
			j.pipe = pipe
			job, _, end := j.begin(args...)
			j.until("the pipe is full", func() bool {
				room, err := unix.Poll([]unix.PollFd{{Fd: int32(pipe.Fd()), Events: unix.POLLOUT}}, 0)
				return room == 0 && err == nil
			})
			j.check(job.Process.Signal(syscall.SIGTERM))
			end(paused)
			// The pipe is still full, so no message gets out. This attempt has to notice its time limit by itself.
			_, _, end = j.begin(append([]string{"--time", "45s", "--margin", "20s"}, args...)...)
			end(paused)
			j.pipe = nil
			j.pauseAt("y\ny\n", args, "restarted job-65534-k@4 ")
		})
	}
}
