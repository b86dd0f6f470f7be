package batch

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/surroundings"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
)

func TestPlanSite_HasTheDefaultsOfApptainer(t *testing.T) {
	top, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{"home", "scratch/run", "apps", "data"} {
		if err := os.MkdirAll(filepath.Join(top, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	settings := fmt.Sprintf("binds: ['%[1]s/apps::ro', %[1]s/absent]\n", top)
	if err := os.WriteFile(filepath.Join(top, "containers.yaml"), []byte(settings), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		noHome         bool
		variable, flag string
		want           string
	}{
		{want: "/apps:ro /home /scratch/run"},
		{noHome: true, want: "/apps:ro /scratch/run"},
		{variable: "../../data,/etc/passwd", want: "/apps:ro /home /data /scratch/run"},
		{flag: "..::ro", want: "/apps:ro /home /scratch:ro"},
		{flag: "../../apps", want: "/home /apps /scratch/run"},
	} {
		var said strings.Builder
		variables := surroundings.Variables{"HOME": top + "/home", "APPTAINER_BIND": c.variable}
		env := &app.Env{Stderr: &said, Getenv: func(name string) string { return variables[name] }}
		r := runner{env: env, op: &verb.Operator{Env: env}, apptainer: &apptainer{noHome: c.noHome}}
		r.op.Remote.ConfigDir, r.script.HostDir, r.script.binds = top, top+"/scratch/run", []string{c.flag}
		err := r.planSite(t.Context())
		var got []string
		for _, m := range r.script.Site.Mounts {
			got = append(got, strings.TrimPrefix(m.At, top)+map[bool]string{true: ":ro"}[m.ReadOnly])
		}
		if strings.Join(got, " ") != c.want || err != nil || !strings.Contains(said.String(), "absent: no such file") {
			t.Errorf("%+v: %q, %v, and the notices %q", c, got, err, &said)
		}
	}
}

func TestApptainer_Arguments(t *testing.T) {
	for line, want := range map[string]string{
		"-e i.sif ./job.sh --fresh -h": "i.sif [./job.sh --fresh -h] <nil>",
		"i.sif -- srun -n 2 solve":     "i.sif [srun -n 2 solve] <nil>",
		"i.sif":                        "COMMAND is missing",
		"--nv i.sif solve":             "guests have no GPUs",
		"-C i.sif solve":               "--containall: guests have their own /tmp",
		"--writable-tmpfs i.sif solve": "i.sif [solve] <nil>",
		"--overlay o i.sif solve":      "unknown flag: --overlay",
	} {
		var r runner
		c := newApptainerCommand(&verb.Operator{})
		c.Args, c.RunE = r.takeImageAndCommand, func(*cobra.Command, []string) error { return nil }
		c.SilenceErrors, c.SilenceUsage = true, true
		c.SetArgs(strings.Fields(line))
		err := c.Execute()
		if got := fmt.Sprintln(r.script.container.Image, r.script.Command, err); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %q", line, got, want)
		}
	}
}

func TestDetect(t *testing.T) {
	nodes := filepath.Join(t.TempDir(), "nodes")
	if err := os.WriteFile(nodes, []byte("a\na\nb\nb\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	pbs, lsf := "PBS_JOBID=19.head;PBS_NODEFILE="+nodes, "LSB_JOBID=7;LSB_JOBFILENAME=/x/170.7;LSB_MCPU_HOSTS=a 4 b 2"
	for _, c := range []struct{ variables, flags, want string }{
		{pbs, "", `{19.head } 2 "pbsdsh --" []`},
		{pbs, "--key sim --launcher mine", `{19.head sim} 2 "mine" []`},
		{lsf, "", `{7-0 170.7-0} 2 "" ["blaunch" "-z" "a b"]`},
		{"", "--job 5", `{5 } 1 "" []`},
	} {
		var o otherSystem
		var command cobra.Command
		o.addFlags(&command)
		o.names.addFlags(&command)
		err := command.ParseFlags(strings.Fields(c.flags))
		if variables := surroundings.Parse(strings.Split(c.variables, ";")); err == nil {
			err = o.detect(&command, func(name string) string { return variables[name] })
		}
		got := fmt.Sprintf("%v %d %q %q %v", o.names, o.nodes, o.launcher, o.launcherWords, err)
		if !strings.Contains(got, c.want) {
			t.Errorf("%s %s: %s, want %s", c.variables, c.flags, got, c.want)
		}
	}
}

// These are the results of Apptainer 1.4.5.
func TestParseEnv(t *testing.T) {
	got, err := parseEnv([]string{"A=1,B=two", "C=1,2", "D="})
	want := surroundings.Variables{"A": "1", "B": "two", "C": "1,2", "D": ""}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
	if _, err := parseEnv([]string{"NAME"}); fault.ClassOf(err) != fault.Invalid {
		t.Errorf("a name without a value: %v", err)
	}
}
