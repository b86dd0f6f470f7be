package trials

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// quickBoot shortens the boot of a container under emulation.
const quickBoot = "mitigations=off " +
	"initcall_blacklist=tracer_init_tracefs,trace_eval_init,ftrace_check_for_weak_functions"

func newContainerRig(t *testing.T, nodes int) *rig {
	mustrun.Need(t, mustrun.Tools)
	r := newRig(t, nodes)
	building.Lock()
	kernel, err := containers.Provide(t.Context(), r.Fermata, mustrun.GuestDir(t))
	building.Unlock()
	r.check(err)
	r.Env = []string{kernel}
	r.start()
	return r
}

// tree makes a directory with files. One that holds "busybox" becomes that static program.
func (r *rig) tree(files map[string]string) string {
	r.Helper()
	dir := r.TempDir()
	for name, content := range files {
		data := []byte(content)
		if content == "busybox" {
			var err error
			data, err = os.ReadFile("/bin/busybox")
			r.check(err)
		}
		path := filepath.Join(dir, name)
		r.check(errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, 0o755)))
	}
	return dir
}

// writeImage writes the image "image" of a user other than root, with a few programs and files, and no shell.
func (r *rig) writeImage(data string) string {
	r.Helper()
	path := filepath.Join(r.Dir, "image")
	base := r.tree(map[string]string{
		"app/sleep": "busybox", "usr/bin/sort": "#!/bin/sh\necho own sort", "app/inputs/old": "",
		"etc/passwd": "app:x:1234:99::/nonexistent:/bin/false\n", "etc/group": "more:x:7:app\n",
	})
	r.check(errors.Join(os.Symlink("/app/sleep", base+"/usr/bin/busybox"), os.Symlink("busybox", base+"/usr/bin/halt")))
	r.check(containers.Write(r.Context(), path, v1.Config{
		Entrypoint: []string{"./sleep"}, Cmd: []string{"4711"}, Env: []string{"ORIGIN=image", "KEPT=image"},
		User: "app", WorkingDir: "/app", StopSignal: "SIGALRM",
	}, base, r.tree(map[string]string{"app/data": data})))
	return path
}

// wantOf runs a line in guests, and compares its status and its output, which must match a regular expression.
func (r *rig) wantOf(guests, line string, status int, pattern string) {
	r.Helper()
	cmd := exec.CommandContext(r.Context(), r.Fermata, "--lab", r.Dir, "exec", guests, "--timeout", "2m", "--", line)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != status || !regexp.MustCompile(pattern).Match(out) {
		r.Errorf("%s: %v and %q, want status %d and %q", line, err, out, status, pattern)
	}
}

// TestLong_Container_IsAnOrdinaryGuest takes about 2 minutes.
func TestLong_Container_IsAnOrdinaryGuest(t *testing.T) {
	r := newContainerRig(t, 2)
	image := r.writeImage("old")
	r.must(nil, "up", "-f", r.writeForAll("cluster.yaml", fmt.Appendf(nil, `{name: trial, guests: [{
  name: "g[1-2]", memory: 160MiB, accel: tcg, cmdline: %q, container: {image: image, env: {ORIGIN: file}},
  cloud_init: {user_data: "#!/.fermata/tools/sh\nid -u >>/boots"},
  hooks: {before: [sh, -c, "id -u >/tmp/before"], freeze: true, after: [touch, /tmp/after], timeout: 30s}}]}`,
		quickBoot)))
	const g1, runs = "trial/g1", `for p in $(pidof sleep); do tr '\0' ' ' </proc/$p/cmdline; readlink /proc/$p/cwd; done`

	r.part("surroundings", func(r *rig) {
		r.wantOf(g1, `id -u; id -G; pwd; echo $ORIGIN $KEPT; cat /boots; touch ~/own; sort`, 0,
			`^1234\n99 7\n/app\nfile image\n0\nown sort\n$`)
		r.wantOf(g1, runs, 0, `^\./sleep 4711 /app\n$`)
		r.wantOf(g1, `echo piped | ssh -x -o BatchMode=yes g2 'cat; hostname; id -u; exit 3'`, 3, `^piped\ng2\n1234\n$`)
		r.wantOf(g1, `ssh g2 yes >/dev/full`, 255, `no space left`)
		r.wantOf("root@"+g1, "id -u", 0, `^0\n$`)
		r.wantOf(g1, "true; halt", 1, `log in as root@`)
		local := r.writeForAll("local", []byte("copied"))
		r.must(nil, "cp", local, "trial:/tmp/")
		r.refused(fault.Denied, []string{"permission denied"}, "cp", local, g1+":/etc/")
		r.wantOf(g1, "stat -c %u /tmp/local; cat /tmp/local", 0, `^1234\ncopied$`)
	})
	r.part("endings", func(r *rig) {
		r.wantOf(g1, `kill -SEGV $$`, 139, `^$`)
		r.wantOf(g1, `tail /dev/zero`, 137, `lack of memory`)
		r.wantOf(g1, `p=$(sh -c 'sleep 0.2 >/dev/null & echo $!'); timeout 60 sh -c "while [ -e /proc/$p ]; do :; done"`,
			0, ``)
		// An interrupt ends root's command, but no other child of the init.
		r.refused(fault.Deadline, nil, "exec", "root@"+g1, "--timeout", "2s", "--", `trap '' TERM; tail -f /dev/null`)
		r.wantOf(g1, runs, 0, `4711`)
	})
	r.part("same bytes", func(r *rig) {
		r.wantOf("root@"+g1, "date -s 2001-01-01", 0, "")
		r.checkpoint("--audit")
		r.wantOf(g1, "cat /tmp/before; ls /tmp/after; echo thawed >/tmp/later", 0, `^1234\n/tmp/after\n$`)
		r.refused(fault.Invalid, []string{"is a container"}, "image", "save", "copy", r.checkpointIDs()[0]+"/g1")
		r.must(nil, "cluster", "stop", r.cluster)
		r.writeImage("new")
		// As at another site, only an export has the old image.
		id, export, cache := r.checkpointIDs()[0], filepath.Join(r.TempDir(), "export"), filepath.Join(r.Dir, "containers")
		r.must(nil, "checkpoints", "export", id, "-f", export, "--with-bases")
		r.must(nil, "checkpoints", "delete", id)
		r.check(os.RemoveAll(filepath.Join(cache, "0")))
		r.must(nil, "checkpoints", "import", "-f", export, "--bases", cache)
		r.must(nil, "restart", r.cluster, "--step-clock")
		r.wantOf(g1, "cat data; [ ! -e /tmp/later -a $(date +%Y) -gt 2001 ] && "+runs, 0, `^old\./sleep 4711`)
		r.must(nil, "reboot", "trial/g2")
		r.awaitOnConsole("g2", "fermata-init: ./sleep has ended with status 142 (alarm clock)")
		r.wantOf("trial/g2", "cat data /tmp/local /boots", 0, `^oldcopied0\n0\n$`)
	})
	r.part("the program's end", func(r *rig) {
		_ = r.Command(r.Context(), r.Output(), nil, "exec", "root@"+g1, "--", "kill -USR1 1") // the guest may end first
		r.awaitOnConsole("g1", "fermata-init: ./sleep has ended with status 138 (user defined signal 1)")
		_ = r.Command(r.Context(), r.Output(), nil, "exec", "root@trial/g2", "--", "/usr/bin/halt") // likewise
		r.until("one guest has failed, and the other is off", func() bool {
			c, err := r.Cluster(r.Context(), r.cluster)
			return err == nil && strings.Contains(c.GetGuests()[0].GetReason(), "panicked") &&
				c.GetGuests()[1].GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF
		})
		r.refused(fault.Aborted, []string{"guest g1 has ended", "run /missing: no such file"},
			"up", "other", "--container", image, "--memory", "128MiB", "--accel", "tcg", "--", "/missing")
	})
}

// TestLong_Container_CampaignEarnsItsVerdict has a check that only its setup has written, a user who writes to the
// console, and a typed line that the shell breaks. It takes about 1 minute.
func TestLong_Container_CampaignEarnsItsVerdict(t *testing.T) {
	r := newContainerRig(t, 1)
	r.check(containers.Write(r.Context(), filepath.Join(r.Dir, "image"), v1.Config{User: "1000"},
		r.tree(map[string]string{"bin/sh": "busybox"})))
	file := r.writeForAll("earned.yaml", []byte(`
spec: {name: earned, guests: [{name: g1, accel: tcg, memory: 160MiB, container: {image: image, command: [sh]}}]}
ready: [{run: "true"}]
setup: [{run: echo exit 7 >/tmp/check}]
load:
  - {type: "false `+strings.Repeat("x", 160)+` && echo BUG"}
  - {at: 2s, run: echo acked >/dev/console}
plans: [{faults: [{kind: kill, guests: g1, when: acked$, for: 1s}]}]
heal: [{run: "true", timeout: 3m}]
checks: [{forbid: BUG}, {run: "sh /tmp/check; test $? = 7"}]
confirm: 0
`))
	r.must(nil, "campaign", "run", file, "--out", filepath.Join(r.Dir, "results"))
}

// TestLong_Container_FirstCampaignOfTheManual also rebuilds the image, to which the results belong.
// It takes about 1 minute.
func TestLong_Container_FirstCampaignOfTheManual(t *testing.T) {
	r := newContainerRig(t, 1)
	page, err := os.ReadFile("../../docs/tutorial-campaign.md")
	r.check(err)
	written := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindSubmatch(page)[1]
	file := r.writeForAll("first.yaml",
		bytes.Replace(written, []byte("memory:"), []byte("accel: tcg\n      memory:"), 1))
	r.must(nil, "campaign", "check", r.writeForAll("disk.yaml",
		bytes.Replace(written, []byte("kind: pause,"), []byte("kind: disk-stall, disk: changes,"), 1)))
	build := func(version string) {
		r.check(containers.Write(r.Context(), filepath.Join(r.Dir, "image"), v1.Config{User: "1000"},
			r.tree(map[string]string{"bin/sh": "busybox", "version": version})))
	}
	build("1")
	out := filepath.Join(r.Dir, "results")
	run := []string{"campaign", "run", file, "--out", out, "--set", "IMAGE=image", "--fail-fast"}
	_, err = r.Campaign(r.Context(), r.Output(), file, out, run[5:]...)
	r.check(err)
	trials, err := labrun.Trials(out)
	if r.check(err); len(trials) < 2 || trials[0].Verdict != "pass" || trials[1].Verdict != "fail" {
		t.Errorf("trials %+v, want that only the power cut fails", trials)
	}
	build("2")
	r.refused(fault.Mismatch, []string{"an earlier version of container"}, run...)
}
