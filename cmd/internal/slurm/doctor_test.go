package slurm

import (
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/cmd/internal/doctor"
)

// site is a directory with scripts, and with a stand-in for fermata whose hook has a time limit of 10 s, or else
// of its last argument in seconds.
type site string

func newSite(t *testing.T) site {
	t.Helper()
	s := site(t.TempDir())
	s.write(t, "fermata", `#!/bin/sh
[ -z "$HOME" ] && echo '{"timeout_ms": '"${4:-10}"'000}'`)
	s.write(t, "hook", "#!/bin/sh\nexec DIR/fermata slurm hook")
	s.write(t, "other", "# fermata slurm hook")
	return s
}

func (s site) write(t *testing.T, name, script string) {
	t.Helper()
	script = strings.ReplaceAll(script, "DIR", string(s)) + "\n"
	if err := os.WriteFile(filepath.Join(string(s), name), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
}

// complaints returns the checks that do not pass, after from has been replaced by to in good settings.
func (s site) complaints(t *testing.T, from, to string) (names string, checks []doctor.Check) {
	t.Helper()
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	const good = `SLURM_VERSION = 22.05.8
Prolog[0] = DIR/other
Prolog[1] = DIR/hook
Epilog = DIR/h*k
EpilogSlurmctld = DIR/hook
AuthInfo = (null)
PrologEpilogTimeout = 65534
ProctrackType = proctrack/cgroup
TaskPlugin = task/cgroup
KillWait = 30 sec
SlurmUser = ME(1)
SlurmdUser = ME(1)
SlurmctldHost[0] = head(192.0.2.1)
`
	settings := strings.NewReplacer("DIR", string(s), "ME(", me.Username+"(").Replace(strings.Replace(good, from, to, 1))
	var got []string
	here := Machine{Host: "head.example.org", HasAgent: true, HookTime: 10 * time.Second}
	for _, c := range parseSettings(settings).Checks(t.Context(), here) {
		if c.Status != doctor.OK && c.Remedy != "" {
			got, checks = append(got, c.Name), append(checks, c)
		}
	}
	slices.Sort(got)
	return strings.Join(got, ","), checks
}

func TestChecks_NameEachWrongSetting(t *testing.T) {
	s := newSite(t)
	s.write(t, "slow", "#!/bin/sh\nexec DIR/fermata slurm hook --timeout 70000")
	for _, c := range []struct{ from, to, want string }{
		{"", "", ""},
		{"22.05", "20.11", "version"},
		{"22.05", "26.05", "wait after a requeue"},
		{"22.05.8", "26.05\nSchedulerParameters = requeue_delay=2", ""},
		{"Prolog[1] = DIR/hook", "", "Prolog"},
		{"DIR/h*k", "(null)", "Epilog"},
		{"EpilogSlurmctld", "Other", "EpilogSlurmctld"},
		{"(null)", "cred_expire=10", "cred_expire"},
		{"(null)", "cred_expire=300", ""},
		{"65534", "5", "PrologEpilogTimeout"},
		{"PrologEpilogTimeout = 65534", "PrologTimeout = 5\nEpilogTimeout = 60", "PrologEpilogTimeout"},
		{"PrologEpilogTimeout = 65534", "PrologTimeout = 60\nEpilogTimeout = 5", "PrologEpilogTimeout"},
		{"DIR/h*k", "DIR/slow", "PrologEpilogTimeout"},
		{"30 sec", "2 sec", "KillWait"},
	} {
		if got, checks := s.complaints(t, c.from, c.to); got != c.want {
			t.Errorf("with %q for %q, the doctor names %+v, want %q", c.to, c.from, checks, c.want)
		}
	}
}

func TestChecks_TryTheHook(t *testing.T) {
	sample, err := os.ReadFile("../../../configs/slurm/fermata-hook")
	if err != nil {
		t.Fatal(err)
	}
	s := newSite(t)
	s.write(t, "fermata-hook", "#!/bin/sh\nexec DIR/fermata slurm hook")
	s.write(t, "fermata-old", "#!/bin/sh")
	for script, want := range map[string]string{
		strings.ReplaceAll(string(sample), "/usr/bin", "DIR"):      "",
		strings.ReplaceAll(string(sample), "/usr/bin", "DIR/none"): "none/fermata is missing",
		"#!/bin/sh\nexec DIR/none/fermata slurm hook":              "exit status 127",
		"#!/bin/sh\nexec DIR/fermata-old slurm hook":               "older release",
		"#!/bin/sh\r\nexec DIR/fermata slurm hook\r":               "Windows line ends",
		"exec DIR/fermata slurm hook":                              "first line",

		"#!/bin/sh\n: >DIR/harm\nDIR/fermata slurm hook 2>&1 | cat >DIR/harm": "",
		"#!/bin/sh\n: >DIR/harm\nDIR/none/fermata slurm hook || true":         "exit status 127",
		"#!/bin/sh\n: >DIR/harm\nDIR/fermata-hook":                            "",
		"#!/bin/sh\nX=$(: >DIR/harm)\n$X/fermata slurm hook":                  "not tried",
	} {
		s.write(t, "epilog", script)
		_, checks := s.complaints(t, "DIR/h*k", "DIR/epilog")
		if want == "" && len(checks) > 0 || want != "" && (len(checks) != 1 || !strings.Contains(checks[0].Found, want)) {
			t.Errorf("%q: %+v, want %q", script, checks, want)
		}
		if _, err := os.Stat(filepath.Join(string(s), "harm")); err == nil {
			t.Fatalf("%q: the doctor has run the site's own commands", script)
		}
	}
}
