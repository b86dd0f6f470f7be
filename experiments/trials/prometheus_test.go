package trials

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fermata/experiments/labrun"
)

const monitoringDir = "../../configs/monitoring"

func (r *rig) contents(path ...string) string {
	r.Helper()
	data, err := os.ReadFile(filepath.Join(path...))
	r.check(err)
	return string(data)
}

// onHub returns a command that runs in the lab's network.
func (r *rig) onHub(args ...string) *exec.Cmd {
	line := slices.Concat(labrun.Tied(), []string{"nsenter", "-n", "-t", strconv.Itoa(r.PID())}, args)
	return exec.CommandContext(r.Context(), line[0], line[1:]...)
}

// serveOnHub runs a daemon in the lab's network until the trial ends.
func (r *rig) serveOnHub(args ...string) {
	cmd := r.onHub(args...)
	cmd.Stderr, cmd.Cancel = r.Output(), func() error { return cmd.Process.Signal(syscall.SIGKILL) }
	r.check(cmd.Start())
	r.Cleanup(func() { _ = cmd.Wait() }) // it was killed
}

// prometheus is a real one that scrapes a lab.
type prometheus struct {
	*rig
	address string
	begun   time.Time
	silent  []string // alerts that the trial has not provoked yet
}

// startPrometheus uses the shipped rules, but alerts fire at once, and a cluster may run only briefly without a
// checkpoint.
func (r *rig) startPrometheus() *prometheus {
	p := &prometheus{rig: r, address: r.Hub().IP.String() + ":9090", begun: time.Now()}
	rules := r.contents(monitoringDir, "alerts.yml")
	p.silent = captures(`- alert: Fermata(\w+)`, rules)
	rules = regexp.MustCompile(`(?m)^ +for: .*\n`).ReplaceAllString(rules, "")
	rules = strings.Replace(rules, "vector(86400)", "vector(5)", 1)
	config := strings.ReplaceAll(r.contents(r.Dir, "prometheus.yml"), ": 5s", ": 1s") + "rule_files: [alerts.yml]\n"
	r.check(os.WriteFile(filepath.Join(r.Dir, "alerts.yml"), []byte(rules), 0o600))
	r.check(os.WriteFile(filepath.Join(r.Dir, "quick.yml"), []byte(config), 0o600))
	r.serveOnHub("prometheus", "--config.file", filepath.Join(r.Dir, "quick.yml"), "--log.level", "warn",
		"--storage.tsdb.path", filepath.Join(r.Dir, "tsdb"), "--web.listen-address", p.address)
	r.until("Prometheus", func() bool {
		_, err := r.Curl(r.Context(), "-f", "http://"+p.address+"/-/ready")
		return err == nil
	})
	return p
}

// captures returns the first group of each match.
func captures(pattern, text string) (all []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	return all
}

// answer has the fields of Prometheus's answers that the trial reads.
type answer struct {
	Result []struct{}
	Alerts []struct{ Labels, Annotations map[string]string }
}

func (p *prometheus) ask(call, query string) answer {
	p.Helper()
	out, err := p.Curl(p.Context(), "-G", "--data-urlencode", "query="+query, "http://"+p.address+"/api/v1/"+call)
	var reply struct {
		Status string
		Data   answer
	}
	if err != nil || json.Unmarshal(out, &reply) != nil || reply.Status != "success" {
		p.Fatalf("%s %s: %v: %s", call, query, err, out)
	}
	return reply.Data
}

// await waits until a query has a result.
func (p *prometheus) await(query string) {
	p.Helper()
	p.until(query, func() bool { return len(p.ask("query", query).Result) > 0 })
}

// firing returns the summaries of the alerts that fire, by their names without the prefix.
func (p *prometheus) firing() map[string]string {
	all := map[string]string{}
	for _, a := range p.ask("alerts", "").Alerts {
		all[strings.TrimPrefix(a.Labels["alertname"], "Fermata")] += a.Annotations["summary"]
	}
	return all
}

// fires waits for an alert whose summary contains some words.
func (p *prometheus) fires(alert, words string) {
	p.Helper()
	p.until("the alert "+alert, func() bool { return strings.Contains(p.firing()[alert], words) })
	p.Logf("after %.0f s, %s: %s", time.Since(p.begun).Seconds(), alert, p.firing()[alert])
	p.silent = slices.DeleteFunc(p.silent, func(name string) bool { return name == alert })
}

// checkDashboard wants a number from each query at some time of the trial.
func (p *prometheus) checkDashboard() {
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	text := p.contents(monitoringDir, "dashboard.json")
	p.check(json.Unmarshal([]byte(text), &dashboard))
	queries := captures(`label_values\((\w+),`, text)
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries = append(queries, target.Expr)
		}
	}
	withQuota := []string{"fermata_repository_free_files", "fermata_repository_capacity_files"} // the lab has none
	// An alternative in a query could hide a misspelt name.
	for _, name := range captures(`\b(fermata_\w+)`, text+p.contents(monitoringDir, "alerts.yml")) {
		if !slices.Contains(queries, name) && !slices.Contains(withQuota, name) {
			queries = append(queries, name)
		}
	}
	variables := strings.NewReplacer("$__rate_interval", "10m", "$cluster", ".*")
	call := fmt.Sprintf("query_range?step=0.25&start=%d&end=%d", p.begun.Unix(), time.Now().Unix()+1)
	for _, query := range queries {
		if len(p.ask(call, "("+variables.Replace(query)+") >= 0").Result) == 0 {
			p.Errorf("no data for %s", query)
		}
	}
}
