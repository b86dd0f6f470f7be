package trials

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"fermata/experiments/labrun"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

func TestMonitoring_EachRuleHasItsRunbook(t *testing.T) {
	r := &rig{T: t}
	rules := r.contents(monitoringDir, "alerts.yml")
	alerts, entries := captures(`- alert: (\w+)`, rules), captures(`(?m)^## (\w+)`, r.contents("../../docs/alerts.md"))
	links := captures(`runbook: docs/alerts.md#(\w+)`, rules)
	if len(alerts) == 0 || !slices.Equal(alerts, entries) || !slices.EqualFunc(alerts, links, strings.EqualFold) {
		t.Errorf("alerts %v\nlinks %v\nentries %v", alerts, links, entries)
	}
	mustrun.Need(t, mustrun.Prometheus)
	for _, args := range []string{"check rules --lint-fatal alerts.yml", "check config --syntax-only prometheus.yml"} {
		cmd := exec.CommandContext(t.Context(), "promtool", strings.Fields(args)...)
		cmd.Dir = monitoringDir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v: %s", args, err, out)
		}
	}
}

// TestLong_Monitoring_EachAlertFires begins with a healthy lab, and breaks one thing after the other. It takes about 1
// minute.
func TestLong_Monitoring_EachAlertFires(t *testing.T) {
	mustrun.Need(t, mustrun.Prometheus, mustrun.UFFD)
	r := newWaitingRig(t, 2, "--metrics", "--tier", "512")
	// The repository gets a small file system, which only the lab sees.
	small := filepath.Join(r.Dir, "small")
	r.Prefix = []string{"unshare", "-m", "sh", "-c", `mkdir "$0" && mount -t tmpfs -o size=2g x "$0" && exec "$@"`, small}
	r.Args = append(r.Args, "--repository", filepath.Join(small, "repository"))
	spans := r.startCollector()
	r.start()
	p := r.startPrometheus()

	r.app.Count = 1
	for _, r.cluster = range []string{"tiered", "plain"} {
		r.must(nil, "cluster", "create", "-f", r.spec(nil))
	}
	p.await("count(fermata_ready == 1) == 3")
	p.await("fermata_repository_verified_timestamp_seconds == 0")
	p.await(`min_over_time(fermata_leader[5s]) == 1 and count_over_time(fermata_leader[5s]) > 2`) // rules have seen it
	if firing := p.firing(); firing["RepositoryNotVerified"]+firing["DutyFailing"] != "" {
		t.Errorf("a new site raises %v", firing)
	}
	r.inMounts("touch", "-d", "9 days ago", filepath.Join(small, "repository", "fermata-repository"))
	p.fires("RepositoryNotVerified", "eight days")
	r.must(nil, "cluster", "start", "tiered", "--on", "g1=n1")
	r.must(nil, "cluster", "start", "plain", "--on", "g1=n2")
	p.work(spans)
	p.holdGuest()
	p.leaveNoRoom()
	p.breakRepository(small)
	p.loseNodeAndRepository(small)
	p.replaceCoordinator()

	p.checkDashboard()
	if len(p.silent) > 0 {
		t.Errorf("the trial has not provoked %v", p.silent)
	}
}

// work does what a healthy site does.
func (p *prometheus) work(spans *collector) {
	spans.trace("checkpoint", "plain")
	spans.want("fermata checkpoint/checkpoint", "plan", "prepare/PrepareRound/prepare", "cut/CutRound/cut-guest/stop",
		"cut/CutRound/cut-guest/devices", "persist/PersistRound/persist", "commit", "finish/FinishRound")
	spans.trace("rollback", "plain")
	spans.want("fermata rollback/restart", "plan", "create-guests/CreateGuests/restore-guest",
		"release-guests/ReleaseGuests")
	p.await(`fermata_operation_step_seconds_count{kind="restart"} > 0`) // a rate needs a scrape between two checkpoints
	p.checkpoint()
	p.must(nil, "cluster", "policy", "set", "tiered", "--transient", "1s", "--every", "1h")
	p.await(`fermata_operations_total{kind="transient-checkpoint",outcome="done"} > 0`)
	p.until("a drain", func() bool { // an automatic one may just have left nothing
		return p.Command(p.Context(), p.Output(), nil, "checkpoints", "drain", "tiered") == nil
	})
	spans.want("transient-checkpoint", "cut/CutRound/cut-guest/stop")
	p.fires("CheckpointOld", "Cluster plain has run for")
	p.until("all other alerts to be silent", func() bool {
		firing := p.firing()
		return len(firing) == 2 && firing["CheckpointOld"] != "" && firing["RepositoryNotVerified"] != ""
	})
}

func (p *prometheus) holdGuest() {
	p.must(nil, "inject", "plain", "pause", "--guests", "g1", "--for", "5m")
	p.fires("ClusterDegraded", "plain")
	p.must(nil, "inject", "clear", "plain")
}

func (p *prometheus) leaveNoRoom() {
	p.must(nil, "node", "cordon", "n1")
	p.must(nil, "node", "drain", "n2", "--within", "2m", "--yes")
	p.fires("ClusterWaiting", "waiting")
	p.must(nil, "node", "uncordon", "n2")
	p.check(p.AwaitRunning(p.Context(), "plain", 1))
	p.must(nil, "node", "uncordon", "n1")
}

// inMounts runs a program that sees the file systems of the lab.
func (r *rig) inMounts(args ...string) {
	r.Helper()
	if out, err := r.onHub(append([]string{"-m"}, args...)...).CombinedOutput(); err != nil {
		r.Fatalf("%v: %v: %s", args, err, out)
	}
}

func (p *prometheus) breakRepository(mount string) {
	p.must(nil, "certs", "renew", "--dir", p.Dir+"/certs", "--validity", "24h", p.Dir+"/certs/n1.crt")
	seen := fmt.Sprintf("/proc/%d/root%s", p.PID(), mount)
	id := p.checkpoint().ID
	manifests, err := filepath.Glob(seen + "/repository/clusters/plain/*.outcome")
	p.check(err)
	newest := manifests[len(manifests)-1]
	intact := p.contents(newest)
	p.check(os.Truncate(newest, 100))
	p.refused(fault.Corrupt, nil, "checkpoints", "verify", id)
	p.check(os.WriteFile(newest, []byte(intact), 0o600))
	p.fires("RepositoryDamaged", "damaged")
	p.fires("CertificateExpiring", "of n1 expires")

	p.until("the file system to shrink", func() bool { // it cannot while somebody writes
		var fs syscall.Statfs_t
		p.check(syscall.Statfs(seen, &fs))
		return p.onHub("-m", "mount", "-o", fmt.Sprint("remount,ro,nr_blocks=", fs.Blocks-fs.Bfree), mount).Run() == nil
	})
	p.cluster = "tiered"
	p.until("something to drain", func() bool { return p.tierStatus().GetNewestId() != "" })
	for _, cluster := range []string{"tiered", "plain"} {
		p.must(nil, "cluster", "policy", "set", cluster, "--every", "1s")
	}
	p.fires("RepositoryFull", "Only 0%")
	p.fires("CheckpointsFailing", "plain")
	p.await(`fermata_cluster_draining + fermata_cluster_drain_failed > 0`)
}

func (p *prometheus) loseNodeAndRepository(mount string) {
	agent, err := p.AgentPID("n2")
	p.check(err)
	heal, err := p.Lose(agent)
	p.Cleanup(func() { p.check(heal()) })
	p.check(err)
	p.inMounts("mount", "-t", "tmpfs", "empty", mount)
	p.fires("RepositoryUnavailable", "on the leader")
	p.fires("RepositoryUnavailable", "on n1")
	p.fires("DutyFailing", "count of packs")
	p.fires("CheckpointOverdue", "plain is behind its schedule of stable")
	p.fires("DrainFailing", "tiered")
	p.fires("DaemonDown", "cannot scrape")
	p.fires("NodeLost", "n2")
	p.fires("ClusterFailed", "plain")
	p.fires("ClusterUnprotected", "tiered")
	p.inMounts("umount", "--lazy", mount)
	p.inMounts("mount", "-o", "remount,rw,size=2g", mount)
}

// replaceCoordinator gives the successor a new etcd, in which it need not wait for the lease of the dead leader.
func (p *prometheus) replaceCoordinator() {
	coordinator, err := p.CoordinatorPID()
	p.check(err)
	p.check(labrun.Kill(coordinator))
	p.fires("NoLeader", "No coordinator")
	p.fires("DaemonNotReady", "cannot work")

	config := filepath.Join(p.Dir, "successor.yaml")
	settings := strings.Replace(p.contents(p.Dir, "coordinator", "coordinator.yaml"), p.Dir+"/etcd", p.Dir+"/new", 1)
	settings += "purge_age: 1ms\nverify: {every: 1h}\n" // no renewal is so fast
	p.check(os.WriteFile(config, []byte(settings), 0o600))
	p.serveOnHub("-m", p.Fermata, "coordinator", "--config", config, "--log-level", "warn")
	p.fires("PurgeNear", "purge")
	p.await("fermata_repository_verified_timestamp_seconds > 0")
	p.until("the successor to end alerts", func() bool {
		firing := p.firing()
		return firing["NoLeader"]+firing["RepositoryNotVerified"]+firing["RepositoryFull"] == ""
	})
}
