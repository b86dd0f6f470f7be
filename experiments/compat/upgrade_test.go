package compat

import (
	"bytes"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/protocol/mustrun"
)

// TestLong_Upgrade takes a site of the release through each mix of versions. Every daemon starts from the etcd records
// or the journal of the other version. It takes about 3 minutes.
func TestLong_Upgrade(t *testing.T) { against(t, releases[:1], checkUpgrade) }

func checkUpgrade(t *testing.T, release string) {
	needHistory(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage)
	old, current := binaryOf(t, release), currentBinary(t)
	guestDir, err := filepath.EvalSymlinks(mustrun.GuestDir(t))
	must(t, err)
	s := newSite(t, old, guestDir)
	s.write("boot.raw", string(bootDisk()))
	s.run(map[string]string{head: old, node1: old, node2: old})
	s.startWorkers(guestDir)
	released := s.transcript(release)
	s.wantWorkersSound()
	first := s.checkpoint(workers)
	s.do("checkpoints", "export", first, "-f", "first.export")
	s.do("cluster", "create", "-f", s.smallSpec("mix0"))
	s.do("cluster", "start", "mix0")
	s.moveAndStop("mix0")

	for i, mix := range mixes(old, current) {
		t.Log(mix.name)
		s.become(mix, workers)
		s.wantWorkersSound()
		s.checkpoint(workers)
		s.do("rollback", workers)
		s.wantWorkersSound()

		// This mix restarts what the previous one has stored, and stores a cluster for the next one.
		previous, own := fmt.Sprint("mix", i), fmt.Sprint("mix", i+1)
		s.do("restart", previous)
		s.do("cluster", "stop", previous)
		s.do("cluster", "create", "-f", s.smallSpec(own))
		s.do("cluster", "start", own)
		s.moveAndStop(own)
	}

	for _, cli := range []struct{ name, binary string }{{"old", old}, {"new", current}} {
		t.Log("a script with the", cli.name, "command line")
		s.cli = cli.binary
		wantKept(t, released, s.transcript(release))
	}

	t.Log("the release's checkpoint and its export")
	s.do("checkpoints", "verify", first)
	s.do("rollback", workers, "--from", first)
	s.wantWorkersSound()
	s.do("cluster", "stop", workers)
	s.do("repo", "prune", "--keep-last", "1")
	s.do("repo", "check", "--read-data")
	s.do("repo", "create", "other", "--key-file", "key")
	s.do("checkpoints", "import", "-f", "first.export", "--repository", "other")
	n := ask[struct{ Checkpoints int }](s, "repo", "check", "--read-data", "--repository", "other")
	if n.Checkpoints != 1 {
		t.Errorf("the import has made %d checkpoints, want 1", n.Checkpoints)
	}
}

// versions names the binary of each program of a site.
type versions struct{ name, cli, head, node1, node2 string }

func mixes(old, current string) []versions {
	return []versions{
		{"new coordinator, old agents", current, current, old, old},
		{"one new agent, one old", current, current, current, old},
		{"old coordinator, one new agent, one old", current, old, current, old},
		{"old coordinator, new agents", old, old, current, current},
		{"new daemons, old command line", old, current, current, current},
	}
}

// become replaces the programs of the site. The guests of these clusters must outlive that.
func (s *site) become(mix versions, clusters ...string) {
	s.t.Helper()
	before := map[string][]int{}
	for _, cluster := range clusters {
		before[cluster] = s.processesOf(cluster)
	}
	s.cli = mix.cli
	s.run(map[string]string{head: mix.head, node1: mix.node1, node2: mix.node2})
	for cluster, pids := range before {
		if after := s.processesOf(cluster); !slices.Equal(pids, after) {
			s.t.Fatalf("the guests of %s were processes %v, and are %v", cluster, pids, after)
		}
	}
}

// workers is a cluster of two Linux guests on two nodes. They send each other numbered datagrams, and check their
// memory and disks.
const workers = "workers"

// lenient are policies with which a slow machine does not abort checkpoints.
const lenient = "policies: {pause_budget: 1m, skew_budget: 1m}"

func (s *site) startWorkers(guestDir string) {
	s.t.Helper()
	kernel, initrd := guests.SmallImageFiles(guestDir)
	work := guests.Cluster{
		Count: 2, Work: guests.RunCanary | guests.RunDirty,
		Canary: guests.Canary{Rate: 10, SizeBytes: 200, Length: time.Hour}, Writer: guests.Writer{MiB: 1, Rate: 0.5},
	}
	s.write("empty.raw", string(make([]byte, 4<<20)))
	s.do("cluster", "create", "-f", s.write("workers.yaml", fmt.Sprintf(`{name: %s, networks: [{name: lan}], %s,
  defaults: {memory: %dMiB, accel: tcg, kernel: %q, initrd: %q, nics: [{network: lan}],
    disks: [{name: d, path: empty.raw, format: raw}]},
  guests: [{name: g1, node: n1, cmdline: %q}, {name: g2, node: n2, cmdline: %q}]}`,
		workers, lenient, guests.MinMemoryMiB, kernel, initrd, work.Cmdline(1), work.Cmdline(2))))
	s.do("cluster", "start", workers)
}

// wantWorkersSound waits until both guests have received datagrams and written to their disks, and fails if one of
// them has found anything wrong.
func (s *site) wantWorkersSound() {
	s.t.Helper()
	waiting := map[string]progress{"g1": {}, "g2": {}} // with the first report of each
	until(s.t, "both guests to make progress", func() bool {
		for guest, first := range waiting {
			switch last := s.progressOf(guest); {
			case first.received == 0 || first.records == 0:
				waiting[guest] = last
			case last.received > first.received && last.records > first.records:
				delete(waiting, guest)
			}
		}
		return len(waiting) == 0
	})
}

// progress counts a guest's datagrams, and the records on its disk.
type progress struct{ received, records uint64 }

func (s *site) progressOf(guest string) (p progress) {
	s.t.Helper()
	for text := range strings.Lines(string(s.do("cluster", "console", workers, guest))) {
		line, _ := guests.Parse(text)
		var wrong uint64
		switch body := line.Body.(type) {
		case guests.CanaryStatus:
			p.received, wrong = body.Received, body.Missing+body.Doubled+body.Reordered+body.Corrupt
		case guests.Dirty:
			p.records, wrong = body.Records, body.Bad+body.BadRecords
		}
		if wrong > 0 {
			s.t.Fatalf("guest %s: %s", guest, text)
		}
	}
	return p
}

func (s *site) processesOf(cluster string) (pids []int) {
	s.t.Helper()
	for _, g := range ask[struct{ Guests []struct{ PID int } }](s, "cluster", "show", cluster).Guests {
		pids = append(pids, g.PID)
	}
	if len(pids) == 0 || slices.Contains(pids, 0) {
		s.t.Fatalf("the guests of %s are processes %v", cluster, pids)
	}
	return pids
}

func (s *site) checkpoint(cluster string) (id string) {
	s.t.Helper()
	return ask[struct{ ID string }](s, "checkpoint", cluster).ID
}

// smallSpec writes the specification of two guests that only run a boot sector.
func (s *site) smallSpec(name string) string {
	return s.write(name+".yaml", fmt.Sprintf(`{name: %s, networks: [{name: lan}], placement: {policy: spread}, %s,
  defaults: {memory: 16MiB, nics: [{network: lan}], disks: [{name: d, path: boot.raw, format: raw}]},
  guests: [{name: g1}, {name: g2}]}`, name, lenient))
}

// moveAndStop takes checkpoints of a small cluster, and restores them with both guests on one node, then on the other.
func (s *site) moveAndStop(cluster string) {
	s.t.Helper()
	for _, node := range []string{node1, node2} {
		s.checkpoint(cluster)
		s.do("rollback", cluster, "--on", node)
	}
	s.do("cluster", "stop", cluster)
}

// script has commands as a program would call them, mistakes included. It leaves no cluster or checkpoint behind.
// 32f69e7 lacks the commands that are marked with +.
const script = `version
node list
node show n1
node show none
node cordon n1 --reason test
node uncordon n1
cluster show none
cluster create -f none.yaml
cluster create -f script.yaml
cluster create -f script.yaml
checkpoint script
restart script
cluster start script
cluster start script
cluster list
cluster show script
cluster delete script
cluster policy set script --keep-last 5
cluster policy show script
checkpoint script --mode none
checkpoint script --label first
checkpoints list script
checkpoints list none
checkpoints show ID
checkpoints show script@999
checkpoints verify ID
checkpoints diff ID ID
checkpoints disk export ID g1 d script.raw --overwrite
restart script
rollback script --dry-run
rollback script
+cluster check -f script.yaml
+branch ID --as twig
+branch ID --as twig
+cluster stop twig
+cluster delete twig
+inject script drop --for 1h
+inject script kill --for 1h
+inject list script
+inject clear script
+checkpoints drain none
operations list script
operations show none
events script
cluster stop script
repo stats
repo check
repo prune --cluster script --keep-last 1 --dry-run
repo key list
image add base boot.raw --format raw
image list
image show base
image verify base
image remove base
checkpoints delete ID
cluster delete script`

// transcript runs the script, and returns its exit statuses and JSON fields. ID stands for the script's checkpoint.
func (s *site) transcript(release string) facts {
	s.t.Helper()
	s.smallSpec("script")
	f, id := facts{}, ""
	for i, command := range strings.Split(script, "\n") {
		command, newer := strings.CutPrefix(command, "+")
		if newer && release == "32f69e7" {
			continue
		}
		a := s.try(append(strings.Fields(strings.ReplaceAll(command, "ID", id)), "-o", "json")...)
		step := fmt.Sprintf("line %d (%s)", i+1, command)
		f[fmt.Sprintf("%s exits with %d", step, a.status)] = true
		if a.status != 0 {
			lines := bytes.Split(bytes.TrimSpace(a.stderr), []byte("\n"))
			a.stdout = lines[len(lines)-1]
			s.t.Logf("%s: %s", step, a.stdout)
		}
		f.addJSON(s.t, step+" prints ", a.stdout)
		if strings.HasSuffix(command, "--label first") {
			id = ask[struct{ Checkpoints []struct{ ID string } }](s, "checkpoints", "list", "script").Checkpoints[0].ID
		}
	}
	// These are printed only if a delay was long enough to be measured.
	maps.DeleteFunc(f, func(fact string, _ bool) bool { return strings.Contains(fact, "silent_ms") })
	return f
}
