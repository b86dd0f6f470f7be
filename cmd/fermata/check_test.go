package main

import (
	"encoding/json"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/doctor"
	"fermata/coordinator/etcdembed/etcdtest"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
)

// report runs a command that prints the outcomes of checks, and returns them by name.
func report(t *testing.T, failure fault.Class, args ...string) (checks map[string]doctor.Check, failed []string) {
	t.Helper()
	r := fermata(t, nil, append(args, "-o", "json")...)
	var doc doctor.Report
	if err := json.Unmarshal([]byte(r.stdout), &doc); err != nil {
		t.Fatalf("%v: %+v", err, r)
	}
	if failed = doc.Failed(); doc.OK != (len(failed) == 0) || doc.OK != (r.status == 0) ||
		!doc.OK && r.status != failure.ExitCode() {
		t.Errorf("the exit status does not fit the report: %+v", r)
	}
	checks = map[string]doctor.Check{}
	for _, c := range doc.Checks {
		checks[c.Name] = c
	}
	return checks, failed
}

func (m machineDir) check(t *testing.T, daemon string) (checks map[string]doctor.Check, failed []string) {
	t.Helper()
	return report(t, fault.Invalid, daemon, "--check", "--config", m.file(daemon+".yaml"))
}

// wantFailures checks that exactly the checks in want have failed, each with its text.
func wantFailures(t *testing.T, checks map[string]doctor.Check, want map[string]string) {
	t.Helper()
	for name, c := range checks {
		if text, wanted := want[name]; wanted != (c.Status == doctor.Fail) || !strings.Contains(c.Found, text) {
			t.Errorf("%+v; failure wanted: %t %q", c, wanted, text)
		}
	}
	for name := range want {
		if _, made := checks[name]; !made {
			t.Errorf("no check %s", name)
		}
	}
}

func namesBelow(t *testing.T, dir string) (names []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		names = append(names, path)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

func TestCheck_PassesWhatInitMadeAndChangesNothing(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	head, subnet := initHead(t)
	head.confine(t, "coordinator.yaml", "agent.yaml")
	head.edit(t, "coordinator.yaml", "etcd:", "web: {listen: '"+subnet+"1:7480'}\netcd:")
	before := namesBelow(t, filepath.Dir(string(head)))
	for _, daemon := range []string{"coordinator", "agent"} {
		checks, _ := head.check(t, daemon)
		wantFailures(t, checks, nil)
		if c := checks["web"]; daemon == "coordinator" && c.Found != "https://"+subnet+"1:7480/" {
			t.Errorf("%+v", c)
		}
	}
	if after := namesBelow(t, filepath.Dir(string(head))); !slices.Equal(before, after) {
		t.Errorf("files before: %q, after: %q", before, after)
	}
}

func TestCheck_NamesAllProblemsOfAnAgentAtOnce(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	head, subnet := initHead(t)
	head.confine(t, "agent.yaml")
	other, err := net.Listen("tcp", subnet+"1:7421")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = other.Close() }() // nothing was accepted
	head.edit(t, "agent.yaml", "agent.crt", "coordinator.crt", "agent.key", "coordinator.key",
		"repository_key_file", "# repository_key_file", "head/state", "head/ca.crt/state",
		"cgroup: none", "memory_mib: 999999999\nqemu: /no/qemu\nqemu_user: no-such-user\n"+
			"bridges: {office: lo}\njob_bridges: [lan]\ncgroup: none")
	checks, _ := head.check(t, "agent")
	wantFailures(t, checks, map[string]string{
		"settings": "job_bridges", "certificate": "is for coordinator head, not for agent head",
		"repository": "no key was given", "addresses": "another program listens on " + subnet + "1:7421",
		"directories": "ca.crt is not a directory", "memory": "but this machine has", "qemu": "/no/qemu",
		"qemu-user": "no-such-user", "bridges": "lo is not a Linux bridge",
	})
}

func TestCheck_NamesAllProblemsOfACoordinatorAtOnce(t *testing.T) {
	head, subnet := initHead(t)
	for _, path := range []string{filepath.Dir(string(head)), head.file("coordinator.key")} {
		if err := os.Chmod(path, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	head.edit(t, "coordinator.yaml", "'"+subnet+"1:7410'", "192.0.2.77:7410", "/repo ", "/none ",
		"etcd:", "writers: -1\nfence: {command: [/no/fence]}\non_event: [{command: ["+head.file("ca.crt")+"]}]\netcd:",
		"embedded: /var/lib/fermata/etcd", "endpoints: ['https://"+subnet+"1:2379']\n  ca: /no/etcd.crt")
	checks, _ := head.check(t, "coordinator")
	if c := checks["certificate"]; c.Status == doctor.OK || !strings.Contains(c.Found, "open to all users") {
		t.Errorf("%+v", c)
	}
	delete(checks, "certificate") // it only warns if TMPDIR is private
	wantFailures(t, checks, map[string]string{
		"settings": "writers", "repository": "is not a repository", "etcd": "/no/etcd.crt",
		"addresses": "192.0.2.77 is not an address of this machine",
		"commands":  "ca.crt: permission denied; fence: /no/fence: no such file",
	})

	head.edit(t, "coordinator.yaml", "writers", "wirters")
	checks, _ = head.check(t, "coordinator")
	wantFailures(t, checks, map[string]string{"settings": "wirters"})
}

func TestCheck_TriesAnExternalEtcd(t *testing.T) {
	head, subnet := initHead(t)
	endpoint := etcdtest.Client(t).Endpoints()[0]
	head.edit(t, "coordinator.yaml", "embedded: /var/lib/fermata/etcd", "endpoints: ['"+endpoint+"']")
	checks, _ := head.check(t, "coordinator")
	wantFailures(t, checks, nil)

	head.edit(t, "coordinator.yaml", endpoint, "http://"+subnet+"1:2379")
	checks, _ = head.check(t, "coordinator")
	wantFailures(t, checks, map[string]string{"etcd": "connection refused"})
}

// checkBesideDaemons checks the configuration of a head node whose daemons run, and of a foreign one.
func checkBesideDaemons(t *testing.T, head machineDir, subnet string) {
	t.Helper()
	for _, daemon := range []string{"coordinator", "agent"} {
		checks, _ := head.check(t, daemon)
		wantFailures(t, checks, nil)
		if c, made := checks["coordinators"]; made && c.Status != doctor.OK {
			t.Errorf("%+v", c)
		}
	}
	foreign, its := initHead(t)
	foreign.confine(t, "agent.yaml")
	foreign.edit(t, "agent.yaml", its+"1:7410", subnet+"1:7410",
		foreign.file("repository.key"), head.file("repository.key"),
		filepath.Dir(string(foreign))+"/repo ", filepath.Dir(string(head))+"/repo ")
	checks, _ := foreign.check(t, "agent")
	wantFailures(t, checks, map[string]string{
		"coordinators": "no coordinator of this installation", "repository": "belongs to another installation",
	})
}

func TestCheck_WarnsOfALocalRepositoryOnceThereAreSeveralMachines(t *testing.T) {
	if !isolated(t) {
		return
	}
	if out, err := exec.Command("ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	head, subnet := initHead(t)
	want := func(daemon, text string) {
		t.Helper()
		if checks, _ := head.check(t, daemon); !strings.Contains(checks["file-system"].Found, text) {
			t.Errorf("%s: %+v, want %q", daemon, checks["file-system"], text)
		}
	}
	want("coordinator", "serves only this machine")
	want("agent", "serves only this machine")
	succeeds(t, nil, "certs", "issue", "--dir", string(head), "--role", "agent", "--name", "n2")
	want("coordinator", "it is local, but 2 nodes have certificates")
	head.edit(t, "agent.yaml", subnet+"1:7410", "192.0.2.1:7410")
	want("agent", "it is local, but a coordinator is on another machine")
}

func TestCheck_KnowsWhenASquashedRootCanUseTheRepository(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.NetNS)
	head, _ := initHead(t)
	var f config.Coordinator
	if err := config.Read(head.file("coordinator.yaml"), &f); err != nil {
		t.Fatal(err)
	}
	// Without these capabilities, root has no right to the files of others.
	const squashed = `; exec setpriv --bounding-set=-dac_override,-dac_read_search --inh-caps=-all "$@"`
	for _, step := range []struct{ script, want string }{
		{`chown -R 1234:1234 "$0"`, `(?s)repository +fail! +root is squashed.*--account`},
		{`chmod 4755 "$0"; chmod o+x "${0%/*}"`, `repository +ok.*\nfile-system .*as user 1234`},
	} {
		cmd := exec.Command("unshare", "--net", "sh", "-ec", step.script+squashed, string(f.Repository.Dir),
			os.Args[0], "coordinator", "--check", "--config", head.file("coordinator.yaml"))
		cmd.Env = append(os.Environ(), playProgram+"=1")
		if said, _ := cmd.CombinedOutput(); !regexp.MustCompile(step.want).Match(said) {
			t.Errorf("after %s:\n%s", step.script, said)
		}
	}
}
