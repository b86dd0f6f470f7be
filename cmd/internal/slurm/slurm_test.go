package slurm

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/doctor"
)

func TestParseComment_TakesOnlyOurWord(t *testing.T) {
	got, want := parseComment("key=other fermata:key=sim,,interval=10m note"), map[string]string{"key": "sim", "interval": "10m"}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestChecks_NameEachWrongSetting(t *testing.T) {
	dir := t.TempDir()
	for name, script := range map[string]string{"hook": "exec /bin/fermata slurm hook", "other": "# fermata slurm hook"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	good := strings.ReplaceAll(`SLURM_VERSION = 22.05.8
Prolog[0] = DIR/other
Prolog[1] = DIR/hook
Epilog = DIR/*
EpilogSlurmctld = DIR/hook
AuthInfo = (null)
PrologEpilogTimeout = 65534
ProctrackType = proctrack/cgroup
TaskPlugin = task/cgroup
KillWait = 30 sec
`, "DIR", dir)
	for _, c := range []struct{ from, to, want string }{
		{"", "", ""},
		{"22.05", "20.11", "version"},
		{"22.05", "26.05", "wait after a requeue"},
		{"Prolog[1] = " + dir + "/hook", "", "Prolog"},
		{dir + "/*", "(null)", "Epilog"},
		{"EpilogSlurmctld", "Other", "EpilogSlurmctld"},
		{"AuthInfo = (null)", "AuthInfo = cred_expire=10,socket=/run/munge", "cred_expire"},
		{"65534", "5", "PrologEpilogTimeout"},
		{"30 sec", "2 sec", "KillWait"},
	} {
		var got []string
		for _, check := range parseSettings(strings.Replace(good, c.from, c.to, 1)).Checks(10 * time.Second) {
			if check.Status != doctor.OK && check.Remedy != "" {
				got = append(got, check.Name)
			}
		}
		if slices.Sort(got); strings.Join(got, ",") != c.want {
			t.Errorf("with %q for %q, the doctor names %q, want %q", c.to, c.from, got, c.want)
		}
	}
}
