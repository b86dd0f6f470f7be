package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

// unit returns the settings of a sample unit file by SECTION.KEY. If a key occurs twice, the
// last value counts, except that those of After are joined.
func unit(t *testing.T, path string) map[string]string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	settings, section := map[string]string{}, ""
	for n, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(line)
		key, value, assigns := strings.Cut(line, "=")
		switch {
		case line == "" || strings.HasPrefix(line, "#"):
		case strings.HasPrefix(line, "[") && strings.HasSuffix(line, "]"):
			section = strings.Trim(line, "[]")
		case assigns && section == "Unit" && key == "After":
			settings["Unit.After"] += " " + value
		case assigns && section != "":
			settings[section+"."+key] = value
		default:
			t.Errorf("%s:%d: %q is neither a section nor a setting", path, n+1, line)
		}
	}
	return settings
}

// TestUnits_EndNoGuests checks the settings that keep guests alive when systemd stops an agent.
func TestUnits_EndNoGuests(t *testing.T) {
	agent := unit(t, filepath.Join("..", "..", "configs", "fermata-agent.service"))
	for key, want := range map[string]string{
		"Service.KillMode": "process", "Service.Delegate": "yes", "Service.OOMPolicy": "continue",
		"Service.Restart": "always", "Service.TasksMax": "infinity",
	} {
		if agent[key] != want {
			t.Errorf("fermata-agent.service: %s=%q, want %q", key, agent[key], want)
		}
	}
	guests := unit(t, filepath.Join("..", "..", "configs", "fermata-guests.service"))
	for key, want := range map[string]string{
		"Unit.RefuseManualStop": "yes", "Service.Delegate": "yes", "Service.ExitType": "cgroup", "Service.OOMPolicy": "continue",
	} {
		if guests[key] != want {
			t.Errorf("fermata-guests.service: %s=%q, want %q", key, guests[key], want)
		}
	}
	for key := range agent {
		if name := strings.TrimPrefix(key, "Service."); strings.HasPrefix(name, "Private") || strings.HasPrefix(name, "Protect") {
			t.Errorf("fermata-agent.service: %s gives guests mounts that the next agent does not have", name)
		}
	}
}

// TestUnits_AreUnderstood checks the samples with systemd's own parser, and runs their commands
// as far as reading the configuration file.
func TestUnits_AreUnderstood(t *testing.T) {
	for _, name := range []string{"agent", "coordinator"} {
		path := filepath.Join("..", "..", "configs", "fermata-"+name+".service")
		start := unit(t, path)["Service.ExecStart"]
		args, ours := strings.CutPrefix(start, "/usr/bin/fermata ")
		if !ours {
			t.Fatalf("%s: ExecStart=%s", path, start)
		}
		// The command must fail because its configuration file does not exist.
		absent := filepath.Join(t.TempDir(), "absent")
		args = strings.Replace(args, "/etc/fermata/", absent+"/", 1)
		if r := fermata(t, nil, strings.Fields(args)...); !strings.Contains(r.stderr, absent+"/"+name+".yaml") {
			t.Errorf("%s: ExecStart=%s: %s", path, start, r.stderr)
		}
	}
	mustrun.Need(t, mustrun.Tools)
	// All at once, so that systemd finds a cycle in their order.
	paths, err := filepath.Glob(filepath.Join("..", "..", "configs", "*.service"))
	if err != nil {
		t.Fatal(err)
	}
	dir, args := t.TempDir(), []string{"verify", "--man=no"}
	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		copied := filepath.Join(dir, filepath.Base(path))
		here := strings.ReplaceAll(string(text), "/usr/bin/fermata", os.Args[0])
		if err := os.WriteFile(copied, []byte(here), 0o600); err != nil {
			t.Fatal(err)
		}
		args = append(args, copied)
	}
	// systemd-analyze succeeds even if it prints warnings about unknown settings.
	if out, err := exec.Command("systemd-analyze", args...).CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("%s: %v: %s", paths, err, out)
	}
}

// TestUnits_SaveClustersBeforeAnythingElseStops checks the order of a shutdown, which is the reverse of After=.
func TestUnits_SaveClustersBeforeAnythingElseStops(t *testing.T) {
	agent := unit(t, filepath.Join("..", "..", "configs", "fermata-agent.service"))
	if !slices.Contains(strings.Fields(agent["Unit.Wants"]), "fermata-shutdown.service") {
		t.Error("fermata-agent.service does not start fermata-shutdown.service")
	}
	shutdown := unit(t, filepath.Join("..", "..", "configs", "fermata-shutdown.service"))
	for _, needed := range []string{
		"network-online.target", "remote-fs.target", "nfs-server.service", "etcd.service", "slurmd.service",
		"network.target", "nss-lookup.target", "nss-user-lookup.target", "beegfs-client.service", "gpfs.service",
		"fermata-coordinator.service", "fermata-agent.service", "fermata-guests.service",
	} {
		if !slices.Contains(strings.Fields(shutdown["Unit.After"]), needed) {
			t.Errorf("fermata-shutdown.service: %s may stop before the clusters are saved", needed)
		}
	}
	for key, want := range map[string]string{
		"Service.RemainAfterExit": "yes", "Service.TimeoutStopSec": "infinity",
		// Nothing but a shutdown may stop it, not even the stop of an agent.
		"Unit.RefuseManualStop": "yes", "Unit.Requires": "", "Unit.BindsTo": "", "Unit.PartOf": "",
	} {
		if shutdown[key] != want {
			t.Errorf("fermata-shutdown.service: %s=%q, want %q", key, shutdown[key], want)
		}
	}
}

// TestUnits_ReturnAndLeave runs the commands of the shutdown's unit as far as reading the configuration file.
func TestUnits_ReturnAndLeave(t *testing.T) {
	shutdown := unit(t, filepath.Join("..", "..", "configs", "fermata-shutdown.service"))
	absent := filepath.Join(t.TempDir(), "absent")
	name, value, _ := strings.Cut(shutdown["Service.Environment"], "=")
	expand := strings.NewReplacer("/etc/fermata/", absent+"/", "${"+name+"}", value)
	for key, want := range map[string]string{
		"Service.ExecStart": "-/usr/bin/fermata node return ", "Service.ExecStop": "/usr/bin/fermata node leave ",
	} {
		if !strings.HasPrefix(shutdown[key], want) {
			t.Fatalf("%s=%s, want %s", key, shutdown[key], want)
		}
		args := strings.Fields(expand.Replace(shutdown[key]))[1:]
		if r := fermata(t, nil, args...); !strings.Contains(r.stderr, absent+"/agent.yaml") {
			t.Errorf("%s=%s: %s", key, shutdown[key], r.stderr)
		}
	}
}
