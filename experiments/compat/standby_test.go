package compat

import (
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"fermata/coordinator/store"
	"fermata/protocol/mustrun"
)

// TestLong_UpgradeWithAJob replaces one daemon after the other on a site with a standby, while a batch job of the
// release runs. The job's next attempt runs the new program. It takes about 4 minutes.
func TestLong_UpgradeWithAJob(t *testing.T) { against(t, since("78b78aa6"), checkJob) }

func checkJob(t *testing.T, release string) {
	needHistory(t, mustrun.QEMU, mustrun.NetNS, mustrun.Etcd, mustrun.Root)
	old, current := binaryOf(t, release), currentBinary(t)
	s := newSite(t, old, t.TempDir())
	s.addStandby()
	j := s.newJob(s.dir, []string{node1}, "job.yaml")
	binaries := map[string]string{head: old, standby: old, node1: old, node2: old}
	s.run(binaries)
	for _, path := range []string{s.write("boot.raw", string(bootDisk())), s.smallSpec("job")} {
		must(t, os.Chmod(path, 0o755))
	}
	cluster := store.JobCluster(nobody, jobKey)

	first := j.submit(old, "1")
	first.await("started " + cluster)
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
	second := j.submit(current, "2")
	second.await("restarted " + last + " ")
	second.await("no job has noted") // from then on, a signal leads to a checkpoint
	second.pause()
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
