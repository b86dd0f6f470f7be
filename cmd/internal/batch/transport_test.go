package batch

import (
	"fmt"
	"strings"
	"testing"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/upspec"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
)

func TestApplyTransport(t *testing.T) {
	usual := newApptainerCommand(&verb.Operator{Env: &app.Env{}}).Flag("transport").DefValue
	for _, c := range []struct {
		flag, file string
		own        own
		want       string
	}{
		{flag: usual, want: "auto <nil>"},
		{flag: usual, file: "job.yaml", want: "switch <nil>"},
		{flag: "switch", want: "switch <nil>"},
		{flag: "kernel", want: "kernel <nil>"},
		{flag: "kernel", own: own{home: "/h"}, want: "needs an installation"},
		{flag: "", want: "want auto, kernel or switch"},
	} {
		s, err := upspec.Job{Image: "solver.sif"}.Spec(spec.Allocation{Nodes: 2})
		if err != nil {
			t.Fatal(err)
		}
		var r runner
		r.script.container.transport, r.script.specFile, r.own.home = c.flag, c.file, c.own.home
		err = r.applyTransport(s)
		if got := fmt.Sprintf("%s %v", s.Networks[0].Transport, err); !strings.Contains(got, c.want) {
			t.Errorf("--transport %q, file %q: %s, want %s", c.flag, c.file, got, c.want)
		}
	}
}
