package slurm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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

// Machine describes the machine on which the doctor runs.
type Machine struct {
	Host     string
	HasAgent bool          // it has the configuration of an agent
	HookTime time.Duration // the time limit of a hook that does not state its own
}

// controls reports whether slurmctld may run on a host.
func (s Settings) controls(host string) bool {
	short := func(name string) string { return name[:strings.IndexAny(name+".", ".(")] } // NAME or NAME(ADDRESS)
	for controller := range strings.FieldsSeq(s["SlurmctldHost"]) {
		if name := short(controller); name == short(host) || name == "localhost" {
			return true
		}
	}
	return false
}

// hookSetting is a setting that names a hook.
type hookSetting struct {
	name      string
	otherwise doctor.Status // if the hook does not work
	without   string        // what happens then
}

// checkHook tries the hook that a setting names, and returns its time limit.
func (s Settings) checkHook(ctx context.Context, m Machine, h hookSetting) (doctor.Check, time.Duration) {
	c := doctor.Check{Name: h.name, Status: h.otherwise, Required: h.otherwise == doctor.Fail}
	script, err := s.findHook(h.name)
	if err != nil {
		c.Found, c.Remedy = err.Error(), fmt.Sprintf("%s; set %s=/etc/slurm/fermata-hook in slurm.conf", h.without, h.name)
		return c, m.HookTime
	}
	user, where, matters := s["SlurmdUser"], TrialOnNode, m.HasAgent
	remedy := `run "fermata agent --check"`
	if strings.HasSuffix(h.name, "Slurmctld") {
		user, where, matters = s["SlurmUser"], TrialOnController, true
		remedy = "a coordinator must run, and SlurmUser must be able to read /etc/fermata/operator.key: " +
			"add it to the group fermata, then restart slurmctld"
		if !s.controls(m.Host) {
			c.Status, c.Found = doctor.OK, s[h.name]+"; run the doctor on the machine of slurmctld to try it"
			return c, m.HookTime
		}
	}
	answer, err := script.try(ctx, user, where)
	switch {
	case errors.Is(err, errNotTried):
		c.Status, c.Found = doctor.Warn, err.Error()
		c.Remedy = "run the doctor as root, and let your own script call /etc/slurm/fermata-hook"
		return c, m.HookTime
	case err != nil:
		c.Found, c.Remedy = err.Error(), h.without+"; install Fermata on this machine, or correct the script"
		return c, m.HookTime
	case answer.Problem != "" && matters:
		c.Found, c.Remedy = fmt.Sprintf("as %s: %s", cmp.Or(user, "root"), answer.Problem), h.without+"; "+remedy
	default:
		c.Status, c.Found = doctor.OK, fmt.Sprintf("%s answers as %s", script.path, cmp.Or(user, "root"))
	}
	return c, time.Duration(answer.TimeoutMs) * time.Millisecond
}

// scriptLimit returns the shortest time after which Slurm kills a prolog or an epilog, or 0, and its setting.
// Slurm 26.05 prints PrologTimeout and EpilogTimeout instead of PrologEpilogTimeout if they differ.
func (s Settings) scriptLimit() (limit time.Duration, found string) {
	found = "none"
	for _, name := range []string{"PrologEpilogTimeout", "PrologTimeout", "EpilogTimeout"} {
		if l := s.seconds(name); l > 0 && (limit == 0 || l < limit) {
			limit, found = l, name+"="+s[name]
		}
	}
	return limit, strings.TrimPrefix(found, "PrologEpilogTimeout=")
}

// Checks says what is missing or wrong in the settings, and tries the hooks.
func (s Settings) Checks(ctx context.Context, m Machine) []doctor.Check {
	var all []doctor.Check
	check := func(name string, good bool, otherwise doctor.Status, found, remedy string) {
		c := doctor.Check{Name: name, Status: otherwise, Required: otherwise == doctor.Fail, Found: found, Remedy: remedy}
		if good {
			c.Status, c.Remedy = doctor.OK, ""
		}
		all = append(all, c)
	}
	check("version", s.atLeast(21, 8), doctor.Fail, s["SLURM_VERSION"], "srun needs --overlap and --whole; upgrade to Slurm 21.08 or later")
	hooks := []hookSetting{
		{"Prolog", doctor.Fail, "jobs get no certificate"},
		{"Epilog", doctor.Fail, "guests and certificates outlive their jobs"},
		{"EpilogSlurmctld", doctor.Warn, "the guests of a job that has lost a node may run on until the job's next attempt"},
	}
	if _, err := s.findHook("PrologSlurmctld"); err == nil {
		hooks = append(hooks, hookSetting{"PrologSlurmctld", doctor.Warn, "with --strict, jobs that use Fermata never start"})
	}
	var hookTime time.Duration
	for _, h := range hooks {
		c, limit := s.checkHook(ctx, m, h)
		all, hookTime = append(all, c), max(hookTime, limit)
	}

	limit, found := s.scriptLimit()
	check("PrologEpilogTimeout", limit == 0 || limit > hookTime, doctor.Fail, found,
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
	hasDelay := s.atLeast(25, 11) // the default of requeue_delay is cred_expire
	short := hasDelay && strings.Contains(s["SchedulerParameters"], "requeue_delay")
	found = map[bool]string{true: "shortened", false: "as long as a launch credential is valid"}[short]
	check("wait after a requeue", short || !hasDelay, doctor.Warn, found, "add requeue_delay=2 to SchedulerParameters")
	return all
}
