package compat

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"fermata/coordinator/store"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// TestLong_UpgradeWithAJob replaces one daemon after the other on a site with a standby, while a batch job of the
// release runs. The job's next attempt runs the new program. It takes about 2 minutes.
func TestLong_UpgradeWithAJob(t *testing.T) {
	needHistory(t, mustrun.QEMU, mustrun.NetNS, mustrun.Etcd, mustrun.Root)
	old, current := binaryOf(t, releases[0]), currentBinary(t)
	s := newSite(t, old, t.TempDir())
	s.addStandby()
	s.edit(node1+".yaml", "{", "{jobs_dir: "+s.path("jobs")+", ")
	binaries := map[string]string{head: old, standby: old, node1: old, node2: old}
	s.run(binaries)
	for _, path := range []string{s.dir, s.write("boot.raw", string(bootDisk())), s.smallSpec("job")} {
		must(t, os.Chmod(path, 0o755))
	}
	cluster := store.JobCluster(nobody, jobKey)

	first := s.submit(old, "1", "started "+cluster)
	guests := s.processesOf(cluster)
	// Each coordinator leads once beside the other version, and the old one leads again after the new one has.
	for _, step := range []struct{ daemon, binary string }{
		{standby, current}, {head, current}, {head, old}, {standby, old}, {standby, current}, {head, current},
		{node2, current}, {node1, current},
	} {
		binaries[step.daemon] = step.binary
		s.run(binaries)
		s.checkpoint(cluster)
		if now := s.processesOf(cluster); !slices.Equal(now, guests) {
			t.Fatalf("after %+v, the guests are processes %v, and were %v", step, now, guests)
		}
	}
	last := first.pause()
	s.cli = current
	s.submit(current, "2", "restarted "+last+" ").pause()
	s.do("repo", "check", "--read-data")
}

// addStandby gives the site an etcd of its own and a second coordinator. No daemon must have run yet.
func (s *site) addStandby() {
	s.t.Helper()
	const clients = "http://127.0.0.1:2379"
	etcd := exec.Command("nsenter", "-t", strconv.Itoa(s.network), "-n", "etcd", "--data-dir", s.t.TempDir(),
		"--listen-client-urls", clients, "--advertise-client-urls", clients)
	etcd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(s.t, etcd.Start())
	s.t.Cleanup(func() {
		s.stop(standby)
		s.stop(head)
		must(s.t, etcd.Process.Kill())
		_ = etcd.Wait() // it was killed
	})
	s.edit(head+".yaml", "embedded: "+s.path("etcd"), "endpoints: ['"+clients+"']")
	settings, err := os.ReadFile(s.path(head + ".yaml"))
	must(s.t, err)
	s.do("certs", "issue", "--dir", s.path("certs"), "--role", "coordinator", "--name", standby,
		"--out", s.path("certs/"+standby))
	s.write(standby+".yaml", strings.NewReplacer(":7410", ":7411", s.path("socket"), s.path("socket2"),
		"certs/"+head, "certs/"+standby).Replace(string(settings)))
	s.coordinators += ",unix:" + s.path("socket2")
	for _, node := range []string{node1, node2} {
		s.edit(node+".yaml", "['127.0.0.1:7410']", "['127.0.0.1:7410', '127.0.0.1:7411']")
	}
}

const (
	nobody = 65534
	jobKey = "upgrade"
)

// attempt is "fermata job run" on the first node.
type attempt struct {
	*site
	process *os.Process
	log     string
	end     func() (status int) // waits for it, and runs its epilog
}

// submit runs a job as an ordinary user, until it has printed a text.
func (s *site) submit(binary, id, text string) attempt {
	s.t.Helper()
	program, user := s.path("fermata"+id), strconv.Itoa(nobody)
	output(s.t, "", "install", binary, program)
	hook := func(args ...string) {
		out, err := exec.Command(program, append(args, "--job", id, "--config", s.path(node1+".yaml"))...).CombinedOutput()
		if err != nil {
			s.t.Errorf("%v: %v: %s", args, err, out)
		}
	}
	hook("job", "begin", "--user", user)
	log, err := os.Create(s.path("job" + id + ".log"))
	must(s.t, err)
	cmd := exec.CommandContext(s.t.Context(), "nsenter", "-t", strconv.Itoa(s.network), "-n", "-S", user, "-G", user,
		program, "job", "run", "job.yaml", "--job", id, "--key", jobKey, "--interval", "never", "--at-walltime", "end")
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.dir, log, log
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "FERMATA_JOBS_DIR=" + s.path("jobs")}
	must(s.t, cmd.Start())
	must(s.t, log.Close())
	a := attempt{s, cmd.Process, log.Name(), sync.OnceValue(func() int {
		s.t.Logf("job %s has ended with %v:\n%s", id, cmd.Wait(), labrun.Tail(log.Name()))
		hook("job", "end")
		return cmd.ProcessState.ExitCode()
	})}
	s.t.Cleanup(func() { a.end() })
	until(s.t, fmt.Sprintf("job %s to print %q", id, text), func() bool { return strings.Contains(a.printed(), text) })
	return a
}

func (a attempt) printed() string {
	a.t.Helper()
	text, err := os.ReadFile(a.log)
	must(a.t, err)
	return string(text)
}

// pause ends the attempt as at its time limit, and returns the checkpoint that it has taken last.
func (a attempt) pause() (id string) {
	a.t.Helper()
	must(a.t, a.process.Signal(syscall.SIGUSR1))
	status := a.end()
	_, after, took := strings.Cut(a.printed(), "fermata: took ")
	if status != 75 || !took {
		a.t.Fatalf("the job ends with status %d, want 75 and a checkpoint", status)
	}
	return strings.Fields(after)[0]
}
