package compat

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/coordinator/store"
	"fermata/experiments/internal/containers"
	"fermata/experiments/internal/release"
	"fermata/protocol/mustrun"
)

// withContainers are the releases that run containers.
var withContainers = since("7b2673fe")

// writeTree writes files below dir, and returns dir.
func writeTree(t *testing.T, dir string, files map[string]string) string {
	t.Helper()
	for name, content := range files {
		path := filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		must(t, os.WriteFile(path, []byte(content), 0o644))
	}
	return dir
}

// readTree returns the contents of the files below dir.
func readTree(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		content, err := os.ReadFile(filepath.Join(dir, name))
		files[name] = string(content)
		return err
	}))
	return files
}

// Checkpoints name the files of the cache, and a job that cannot reach its registry has nothing else. During an
// upgrade, both versions use one cache.
func checkCache(t *testing.T, commit string) {
	needHistory(t, mustrun.Containers)
	old, current := binaryOf(t, commit), currentBinary(t)
	tree := writeTree(t, t.TempDir(), map[string]string{"app/data": "of the image"})
	oci, sif := filepath.Join(t.TempDir(), "image"), filepath.Join(t.TempDir(), "image.sif")
	must(t, containers.Write(t.Context(), oci, v1.Config{Cmd: []string{"solve"}, WorkingDir: "/app"}, tree))
	must(t, containers.WriteSIF(t.Context(), sif, tree))
	for _, image := range []string{oci, sif} {
		for _, order := range [][2]string{{old, current}, {current, old}} {
			cache := t.TempDir()
			// pull returns what a program says about the image, and when each name in the cache was written.
			pull := func(binary string) facts {
				f := facts{}
				said := output(t, "", binary, "container", "pull", image, "--cache", cache, "-o", "yaml")
				listed := output(t, cache, "find", ".", "-mindepth", "2", "!", "-type", "d",
					"!", "-name", "service.json",
					"!", "-name", "stop-signal", "!", "-name", "complete", // the release has no such files
					"-printf", `%p was written at %T@\n`)
				for line := range strings.Lines(string(said) + string(listed)) {
					f[line] = true
				}
				return f
			}
			if diff := cmp.Diff(pull(order[0]), pull(order[1])); diff != "" {
				t.Errorf("%s does not take %s as %s has cached it:\n%s", order[1], image, order[0], diff)
			}
		}
	}
}

// solver works in both guests before and after each of its steps, at which it waits for the test.
const solver = `set -e
for step in 1 2 3; do
	echo "$step with $(cat data) and $(cat inputs/read)" >>inputs/log
	echo $step >result$step
	ssh -n g2 "cd $PWD && echo $step on \$(hostname) >>other"
	echo "solver: warning $step" >&2
	echo "solver: step $step"
	until [ -e /tmp/go-on$step ]; do sleep 0.2; done
done
echo new >inputs/changed
echo new >earlier
echo "solver: end"
`

// TestLong_UpgradeWithAContainerJob lets a release begin a job with containers on two nodes. This version continues
// it twice, with the release's init in the guests, and delivers its results. It takes about 4 minutes.
func TestLong_UpgradeWithAContainerJob(t *testing.T) {
	t.Run("queued", func(t *testing.T) { against(t, withContainers, checkQueuedContainerJob) })
	t.Run("running", func(t *testing.T) { against(t, withContainers, checkRunningContainerJob) })
}

// checkQueuedContainerJob upgrades the site between two attempts.
func checkQueuedContainerJob(t *testing.T, commit string) {
	j := newContainerJob(t, commit)
	first := j.submit(j.old, "1")
	first.await("solver: step 1")
	saved := first.pause()
	j.cli = j.current
	j.run(map[string]string{head: j.current, node1: j.current, node2: j.current})

	second := j.resume("2", saved)
	j.pass(second, 1)
	last := j.resume("3", second.pause())
	j.pass(last, 2)
	j.finish(last, first.printed()+second.printed())
}

// checkRunningContainerJob replaces one daemon after the other under an attempt of the release.
func checkRunningContainerJob(t *testing.T, commit string) {
	j := newContainerJob(t, commit)
	first := j.submit(j.old, "1")
	first.await("solver: step 1")
	for _, mix := range []versions{
		{cli: j.current, head: j.current, node1: j.old, node2: j.old},
		{cli: j.current, head: j.current, node1: j.old, node2: j.current},
		{cli: j.current, head: j.current, node1: j.current, node2: j.current},
	} {
		j.become(mix, j.cluster)
		j.checkpoint(j.cluster)
	}
	j.pass(first, 1)

	second := j.resume("2", first.pause())
	j.pass(second, 2)
	j.finish(j.resume("3", second.pause()), first.printed()+second.printed())
}

// containerJob runs solver on a site that begins with the daemons of a release.
type containerJob struct {
	job
	cluster      string
	old, current string // binaries, each beside its init
}

func newContainerJob(t *testing.T, commit string) containerJob {
	needHistory(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Root)
	j := containerJob{cluster: store.JobCluster(nobody, jobKey), old: binaryOf(t, commit), current: currentBinary(t)}
	building.Lock()
	_, oldErr := release.Init(t.Context(), commit)
	_, err := containers.Provide(t.Context(), j.current, mustrun.GuestDir(t))
	building.Unlock()
	must(t, oldErr)
	must(t, err)

	s := newSite(t, j.old, t.TempDir())
	j.job = s.newJob(s.path("home"), []string{node1, node2},
		"--container", s.path("image"), "--memory", "160MiB", "--in", "inputs", "--", "sh", "solve.sh")
	j.env = append(j.env, "FERMATA_CONTAINER_CACHE="+s.path("cache"), "FERMATA_CONTAINER_KERNEL="+s.path("vmlinuz"))
	must(t, containers.Write(t.Context(), s.path("image"), v1.Config{User: "1234", WorkingDir: "/app"},
		writeTree(t, t.TempDir(), map[string]string{"app/data": "the image"})))
	writeTree(t, j.home, map[string]string{
		"solve.sh": solver, "earlier": "old\n", "inputs/read": "an input\n", "inputs/log": "0\n", "inputs/changed": "old\n",
	})
	// The user may be unable to reach the kernel and its modules in the source tree.
	output(t, s.dir, "sh", "-ec", `chown -R "$1" home; mkdir -m 1777 cache; mkdir modules; cp "$0/vmlinuz" .
cp -al "$0"/modules/* modules 2>/dev/null || cp -a "$0"/modules/* modules`, mustrun.GuestDir(t), strconv.Itoa(nobody))
	s.run(map[string]string{head: j.old, node1: j.old, node2: j.old})
	return j
}

// resume returns an attempt of this version that has restarted a checkpoint.
func (j containerJob) resume(id, checkpoint string) attempt {
	j.t.Helper()
	a := j.submit(j.current, id)
	a.await("restarted " + checkpoint + " ")
	return a
}

// pass lets the solver go on from a step, and waits for what it prints next.
func (j containerJob) pass(a attempt, step int) {
	j.t.Helper()
	j.do("exec", j.cluster+"/g1", "--", fmt.Sprint("touch /tmp/go-on", step))
	a.await(fmt.Sprint("solver: step ", step+1))
}

// finish lets the solver end, and compares all that the job leaves. before is the output of earlier attempts.
func (j containerJob) finish(a attempt, before string) {
	j.t.Helper()
	j.try("exec", j.cluster+"/g1", "--", "touch /tmp/go-on3") // the job may end the guest before it answers
	until(j.t, "the job to end", a.hasEnded)
	if status := a.end(); status != 0 {
		j.t.Errorf("the job ends with status %d", status)
	}
	all := before + a.printed()
	for stream, want := range map[string][]string{
		"warning": {"solver: warning 1\n", "solver: warning 2\n", "solver: warning 3\n"},
		"step":    {"solver: step 1\n", "solver: step 2\n", "solver: step 3\n"},
		"end":     {"solver: end\n"},
	} {
		isOther := func(line string) bool { return !strings.Contains(line, "solver: "+stream) }
		if got := slices.DeleteFunc(slices.Collect(strings.Lines(all)), isOther); !slices.Equal(got, want) {
			j.t.Errorf("the job has printed %q, want %q", got, want)
		}
	}
	if strings.Contains(all, "no effect") || strings.Contains(all, "keep the size") {
		j.t.Errorf("the job takes the upgrade for a change of its own:\n%s", all)
	}
	const logged = " with the image and an input\n"
	if diff := cmp.Diff(map[string]string{
		"solve.sh": solver, "inputs/read": "an input\n", "inputs/changed": "new\n",
		"inputs/log": "0\n1" + logged + "2" + logged + "3" + logged,
		"result1":    "1\n", "result2": "2\n", "result3": "3\n", "other": "1 on g2\n2 on g2\n3 on g2\n",
		"earlier": "new\n", "fermata-" + jobKey + ".conflicts/before.job/earlier": "old\n",
	}, readTree(j.t, j.home)); diff != "" {
		j.t.Errorf("the job's directory (-want +got):\n%s", diff)
	}
	if left := ask[struct{ Checkpoints []struct{ ID string } }](j.site, "checkpoints", "list"); len(left.Checkpoints) > 0 {
		j.t.Errorf("%+v are left", left)
	}
	j.do("repo", "check", "--read-data")
}
