package trials

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"fermata/experiments/labrun"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// mend runs a command that must fail and name a source. It then runs the remedy that the error names, and returns what
// has become of the image and the boot files.
func (r *rig) mend(source string, args ...string) string {
	r.Helper()
	failed, is := errors.AsType[*labrun.Failed](r.Command(r.Context(), r.Output(), nil, args...))
	if !is {
		r.Fatalf("%q has not been refused", args)
	}
	remedy := regexp.MustCompile("`fermata ([^`]+)`").FindStringSubmatch(failed.Said)
	if remedy == nil || !strings.Contains(failed.Said, source) {
		r.Fatalf("%q names no source, or no remedy: %s", args, failed.Said)
	}
	var out struct {
		Files []struct{ State, From string }
	}
	r.must(&out, append(strings.Fields(remedy[1]), "-o", "json")...)
	return out.Files[0].State + ", " + strings.TrimSpace(out.Files[1].State+" "+out.Files[1].From)
}

// purge removes what a pattern matches in the cache.
func (r *rig) purge(pattern string) {
	r.Helper()
	r.check(run(r.Context(), "sh", "-ec", `cd "$0"; rm -rf containers`+pattern, r.Dir))
}

// It takes about 2 minutes.
func TestLong_Container_ErrorsNameTheRemedyForAPurge(t *testing.T) {
	r := newContainerRig(t, 2)
	image := r.writeImage("old")
	want := func(outcome string, args ...string) {
		t.Helper()
		if got := r.mend(image, args...); got != outcome {
			t.Errorf("the remedy for %q: %s, want %s", args, got, outcome)
		}
		r.must(nil, args...)
	}
	r.must(nil, "up", "trial", "--container", image, "--count", "2", "--memory", "160MiB", "--accel", "tcg")
	r.checkpoint()
	r.purge("/0/*/root")
	r.must(nil, "reboot", "trial/g2") // it has its own boot files, and the image open
	want("refilled, intact", "checkpoint", "trial")
	id := r.checkpointIDs()[1]
	r.purge("")
	want("refilled, refilled this machine", "rollback", "trial")
	r.purge("/0/*")
	want("refilled, refilled this machine", "checkpoints", "export", id, "-f", r.Dir+"/export", "--with-bases")

	// The site gets another kernel. One ignores what is appended to it.
	guests, site := mustrun.GuestDir(t), t.TempDir()
	kernel, err := os.ReadFile(guests + "/vmlinuz")
	r.check(errors.Join(err, os.WriteFile(site+"/vmlinuz", append(kernel, 0), 0o644),
		os.Symlink(guests+"/modules", site+"/modules")))
	r.Env = []string{"FERMATA_CONTAINER_KERNEL=" + site + "/vmlinuz"}
	r.must(nil, "down", "trial")
	r.purge("/0/*")
	r.check(os.Rename(image, image+".moved"))
	r.writeImage("new")
	r.refused(fault.Mismatch, []string{image, "other content", "nothing was changed"}, "container", "refill", "trial")
	if made, err := filepath.Glob(r.Dir + "/containers/0/[^.]*"); len(made) > 0 || err != nil {
		t.Errorf("the cache has got %q, %v", made, err)
	}
	r.check(errors.Join(os.RemoveAll(image), os.Rename(image+".moved", image)))
	want("refilled, refilled a checkpoint", "restart", "trial")
	r.wantOf("trial/g1", "cat data", 0, "^old$")

	r.must(nil, "cluster", "stop", "trial")
	for _, id := range r.checkpointIDs() {
		r.must(nil, "checkpoints", "delete", id)
	}
	r.purge("/0/kernel-* containers/0/*/image.json")
	r.check(os.RemoveAll(image))
	want("intact, renewed this machine", "cluster", "start", "trial")
	r.must(nil, "cluster", "wait", "trial")
	r.wantOf("trial/g2", "cat data; id -u; pidof sleep", 0, `^old1234\n\d+\n$`)
}

// It takes about 1 minute.
func TestLong_Container_JobRefillsItsCache(t *testing.T) {
	j := newContainerJobs(t)
	image := j.writeImage("old")
	args := []string{
		"--key", "k", "--memory", "160MiB", "--container", image, "--",
		"sh", "-c", "echo begun; until [ -e /tmp/go-on ]; do sleep 0.2; done; cat data",
	}
	job, output, end := j.begin(args...)
	j.until("the command", func() bool { return strings.Contains(output(), "begun\n") })
	j.must(nil, "checkpoint", "job-65534-k")
	j.purge("/65534")
	j.until("the refill", func() bool {
		back, err := filepath.Glob(j.Dir + "/containers/65534/boot-*.initrd")
		return err == nil && len(back) > 0
	})
	j.check(job.Process.Signal(syscall.SIGUSR1))
	end(paused, "into the cache again")

	j.purge("/65534/*")
	j.check(os.Rename(image, image+".moved"))
	j.writeImage("new")
	_, _, end = j.begin(args...)
	end(fault.Invalid.ExitCode(), "other content", "`fermata container pull "+image+" --restore ")
	j.check(errors.Join(os.RemoveAll(image), os.Rename(image+".moved", image)))
	_, output, end = j.begin(args...)
	j.until("the restart", func() bool { return strings.Contains(output(), "restarted") })
	j.wantOf("job-65534-k/g1", "touch /tmp/go-on", 0, "")
	end(0, "into the cache again", "^old")
}
