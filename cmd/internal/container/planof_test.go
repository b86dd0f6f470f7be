package container

import (
	"fmt"
	"strings"
	"testing"

	"fermata/cmd/internal/container/cache"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/container/source"
	"fermata/coordinator/spec"
)

func TestPlanOf(t *testing.T) {
	sif, oci := cache.Entry{Root: source.Root{FileSystem: "squashfs"}}, cache.Entry{StopSignal: "SIGQUIT"}
	oci.FileSystem, oci.Process = "erofs", source.Process{Entrypoint: []string{""}, Command: []string{"serve"}}
	for _, c := range []struct {
		image      cache.Entry
		use        plan.Use
		keys, want string
	}{
		{oci, plan.Service, "", "[serve] terminal=true stop=3,10s apptainer=false"},
		{oci, plan.Service, "args: [x], terminal: no, stop_signal: int, stop_timeout: 1m",
			"[x] terminal=false stop=2,1m0s apptainer=false"},
		{oci, plan.Job, "env: {APPTAINER_APPNAME: a}", "[serve] terminal=false stop=3,10s apptainer=false"},
		{oci, plan.Exec, "", "[] terminal=false stop=3,10s apptainer=true"},
		{oci, plan.Service, "app: a", `no SIF, so it has no app "a"`},
		{oci, plan.Service, "app: ../a", "want the name of an app"},
		{oci, plan.Service, "stop_signal: SIGSTOPP", "want a signal"},
		{sif, plan.Service, "", "[/.singularity.d/runscript] terminal=true stop=15,10s apptainer=true"},
		{sif, plan.Job, "app: a, args: [x]", "[/scif/apps/a/scif/runscript x]"},
		{sif, plan.Job, "env: {SINGULARITY_APPNAME: b}", "[/scif/apps/b/scif/runscript]"},
	} {
		var p plan.Plan
		written := "{name: c, guests: [{name: g, memory: 1GiB, container: {image: /i, " + c.keys + "}}]}"
		s, _, err := spec.Read("c.yaml", []byte(written), spec.Origin{Dir: "/"})
		if err == nil { // through the canonical form
			canonical, _ := s.Encode()
			s, _, err = spec.Read("c.yaml", canonical, spec.Origin{Dir: "/"})
		}
		if err == nil {
			p, err = planOf(&s.Guests[0], c.image, c.use)
		}
		got := fmt.Sprintf("%s terminal=%t stop=%d,%s apptainer=%t", p.Command, p.Terminal, p.StopSignal, p.StopTimeout,
			p.Environment.Apptainer)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s, %s: got %s, want %s", c.use, c.keys, got, c.want)
		}
	}
}
