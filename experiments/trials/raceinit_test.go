package trials

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
)

// raceJob has several processes that use a shared directory at the same time.
const raceJob = `for i in 1 2 3 4; do cat /data/in >/data/out$i && ls -l /data >/dev/null & done; wait
ssh g1 cat '/data/out*'`

// raceCampaign keeps health checks, restarts, hooks and test commands going at the same time.
const raceCampaign = `confirm: 0
duration: 5s
antithesis: true
spec:
  name: raced
  guests:
    - name: g1
      memory: 1GiB
      accel: tcg
      cmdline: %q
      hooks: {before: ["true"], freeze: true, timeout: 30s}
      container: {image: image, restart: always, health: {test: ["true"], interval: 5s}}
plans: [{faults: [{kind: kill-process, guests: g1, for: 500ms}]}]
`

// TestLong_Race_Init builds fermata-init with the race detector, because the first process of a container, its witness
// and the daemon of the shared directories run only in a guest. It takes about 4 minutes.
func TestLong_Race_Init(t *testing.T) {
	j := newContainerJobs(t)
	j.Fermata = j.Dir + "/fermata" // the jobs' copy, which no other trial uses
	j.check(run(t.Context(), "env", "CGO_ENABLED=1", "go", "build", "-race", "-tags=netgo,osusergo",
		"-ldflags=-s -w -linkmode=external -extldflags=-static", "-o", j.Dir, "fermata/cmd/fermata-init"))
	report := func(message string) string {
		return "#!/bin/sh\necho '" + message + "' >>$ANTITHESIS_OUTPUT_DIR/sdk.jsonl\n"
	}
	image := filepath.Join(j.Dir, "image")
	j.check(containers.Write(t.Context(), image, v1.Config{
		Cmd: []string{"/serve"}, Env: []string{"GORACE=atexit_sleep_ms=0"},
	}, j.tree(map[string]string{
		"serve": report(`{"antithesis_setup":{"status":"complete"}}`) + "while echo serving; do sleep 1; done",
		"opt/antithesis/test/v1/t/parallel_driver_a": report(
			`{"antithesis_assert":{"message":"m","assert_type":"always","hit":true,"must_hit":true,"condition":true}}`),
	})))

	data := filepath.Join(j.home, "data")
	j.check(os.Mkdir(data, 0o755))
	j.check(os.Chown(data, nobody, nobody))
	j.check(os.WriteFile(data+"/in", []byte("x"), 0o644))
	_, output, end := j.begin("--memory", "1GiB", "--container", image, "--bind", data+":/data", "--", "sh", "-c", raceJob)
	if end(0, "^xxxx"); strings.Contains(output(), "DATA RACE") {
		t.Error(output())
	}

	file := j.writeForAll("race.yaml", fmt.Appendf(nil, raceCampaign, quickBoot))
	j.must(nil, "campaign", "run", file, "--out", filepath.Join(j.Dir, "out"))
}
