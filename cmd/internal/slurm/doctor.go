package slurm

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"fermata/cmd/internal/doctor"
)

// Settings are the settings of a Slurm installation, by their names in the output of "scontrol show config".
type Settings map[string]string

// ReadSettings asks slurmctld for its settings.
func ReadSettings(ctx context.Context) (Settings, error) {
	out, err := run(ctx, "scontrol", "show", "config")
	return parseSettings(out), err
}

// indexed matches the index with which Slurm 24.05 and later print a setting that may be given several times.
var indexed = regexp.MustCompile(`\[[0-9]+\]$`)

func parseSettings(text string) Settings {
	s := Settings{}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(line, "=")
		if name, value = indexed.ReplaceAllString(strings.TrimSpace(name), ""), strings.TrimSpace(value); value != "(null)" {
			s[name] = strings.TrimSpace(s[name] + " " + value)
		}
	}
	return s
}

// seconds returns a setting that begins with a number of seconds.
func (s Settings) seconds(name string) time.Duration {
	number, _, _ := strings.Cut(s[name], " ")
	n, _ := strconv.Atoi(number) // 0 if it is missing
	return time.Duration(n) * time.Second
}

// atLeast reports whether Slurm has this version or a later one.
func (s Settings) atLeast(year, month int) bool {
	var y, m int
	_, _ = fmt.Sscanf(s["SLURM_VERSION"], "%d.%d", &y, &m) // an unknown version counts as old
	return y*100+m >= year*100+month
}

// hookCall matches a script that calls the hook.
var hookCall = regexp.MustCompile(`fermata\S* +slurm +hook`)

// hooked returns an error unless a setting names a script that calls the hook.
func (s Settings) hooked(name string) error {
	if s[name] == "" {
		return fmt.Errorf("%s is not set", name)
	}
	problem := fmt.Errorf("%s does not call fermata slurm hook", s[name])
	for pattern := range strings.FieldsSeq(s[name]) {
		paths, _ := filepath.Glob(pattern) // a malformed pattern names no script
		if len(paths) == 0 {
			problem = fmt.Errorf("%s does not exist on this machine", pattern)
		}
		for _, path := range paths {
			script, mode := readScript(path)
			switch calls := hookCall.Match(script); {
			case calls && mode&0o111 != 0:
				return nil
			case calls:
				problem = fmt.Errorf("%s is not executable", path)
			}
		}
	}
	return problem
}

// readScript returns the beginning of a file without its comments, or nothing if it cannot be read.
func readScript(path string) (code []byte, mode os.FileMode) {
	f, err := os.Open(path)
	if err != nil {
		return nil, 0
	}
	defer f.Close()
	text, _ := io.ReadAll(io.LimitReader(f, 1<<20))
	for line := range bytes.Lines(text) {
		if !bytes.HasPrefix(bytes.TrimSpace(line), []byte("#")) {
			code = append(code, line...)
		}
	}
	if info, err := f.Stat(); err == nil {
		mode = info.Mode()
	}
	return code, mode
}

// Checks says what is missing or wrong in the settings. hookTime is the time limit of the hook.
func (s Settings) Checks(hookTime time.Duration) []doctor.Check {
	var all []doctor.Check
	check := func(name string, good bool, otherwise doctor.Status, found, remedy string) {
		c := doctor.Check{Name: name, Status: otherwise, Required: otherwise == doctor.Fail, Found: found, Remedy: remedy}
		if good {
			c.Status, c.Remedy = doctor.OK, ""
		}
		all = append(all, c)
	}
	hook := func(setting string, otherwise doctor.Status, without string) {
		err, found := s.hooked(setting), s[setting]
		if err != nil {
			found = err.Error()
		}
		check(setting, err == nil, otherwise, found, fmt.Sprintf("%s; set %s=/etc/slurm/fermata-hook in slurm.conf", without, setting))
	}
	check("version", s.atLeast(21, 8), doctor.Fail, s["SLURM_VERSION"], "srun needs --overlap and --whole; upgrade to Slurm 21.08 or later")
	hook("Prolog", doctor.Fail, "jobs get no certificate")
	hook("Epilog", doctor.Fail, "guests and certificates outlive their jobs")
	hook("EpilogSlurmctld", doctor.Warn, "the guests of a job that has lost a node may run on until the job's next attempt")

	limit := s.seconds("PrologEpilogTimeout")
	check("PrologEpilogTimeout", limit == 0 || limit > hookTime, doctor.Fail, s["PrologEpilogTimeout"],
		fmt.Sprintf("Slurm may kill the hook and drain the node; allow more than %s, or give the hook a shorter --timeout", hookTime))
	check("ProctrackType", s["ProctrackType"] == "proctrack/cgroup", doctor.Warn, s["ProctrackType"],
		"Slurm can neither suspend guests nor kill them; set ProctrackType=proctrack/cgroup")
	check("TaskPlugin", strings.Contains(s["TaskPlugin"], "cgroup"), doctor.Warn, s["TaskPlugin"],
		"the limits of a job do not apply to its guests; add task/cgroup to TaskPlugin")
	check("JobRequeue", s["JobRequeue"] != "0" && s["JobRequeue"] != "No", doctor.Warn, s["JobRequeue"],
		"jobs cannot be requeued unless they are submitted with --requeue; set JobRequeue=1")
	check("KillWait", s.seconds("KillWait") >= 30*time.Second, doctor.Warn, s["KillWait"],
		"a job that is requeued by hand has only this long for its last checkpoint; set KillWait=30 or more")
	mode := s["PreemptMode"]
	check("PreemptMode", !strings.Contains(mode, "CANCEL"), doctor.Warn, mode,
		"preempted jobs do not come back; use PreemptMode=REQUEUE, with a GraceTime that suffices for a checkpoint")

	_, lifetime, _ := strings.Cut(s["AuthInfo"], "cred_expire=")
	lifetime, _, _ = strings.Cut(lifetime, ",")
	if seconds, err := strconv.Atoi(lifetime); err == nil {
		check("cred_expire", seconds >= 60, doctor.Warn, lifetime,
			"any job fails to launch if its prolog or a clock is that late; remove cred_expire from AuthInfo")
	}
	if s.atLeast(25, 11) { // the default of requeue_delay is cred_expire
		short := strings.Contains(s["SchedulerParameters"], "requeue_delay")
		found := map[bool]string{true: "shortened", false: "as long as cred_expire"}[short]
		check("wait after a requeue", short, doctor.Warn, found, "add requeue_delay=2 to SchedulerParameters")
	}
	return all
}
