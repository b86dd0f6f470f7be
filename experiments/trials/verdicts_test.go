package trials

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
	"fermata/experiments/internal/gobuild"
	"fermata/experiments/internal/verdicts"
	"fermata/experiments/labrun"
)

var verdictSeed = flag.Uint64("verdict-seed", 0, "seed of TestLong_Verdicts; 0: a random one")

// TestLong_Verdicts runs drawn campaigns whose truth is known, all from one checkpoint. It takes about 5 minutes.
func TestLong_Verdicts(t *testing.T) {
	seed := cmp.Or(*verdictSeed, 1+rand.Uint64N(1e6))
	t.Logf("to repeat: go test ./experiments/trials -run %s -verdict-seed %d", t.Name(), seed)
	r := newContainerRig(t, 1)
	setting := r.startLedger()
	var score verdicts.Score
	for _, c := range verdicts.Draw(seed) {
		t.Run(c.Name, func(t *testing.T) {
			dir := t.TempDir()
			file, out, status := filepath.Join(dir, "drawn.yaml"), filepath.Join(dir, "results"), 0
			err := os.WriteFile(file, []byte(c.YAML(setting)), 0o600)
			if err == nil {
				err = r.Command(t.Context(), t.Output(), nil, "campaign", "run", file, "--out", out, "--rollback")
			}
			if failed, ran := errors.AsType[*labrun.Failed](err); ran {
				status, err = failed.Status, nil
			}
			trials, unread := verdicts.Read(dir, out)
			if err := errors.Join(err, unread, score.Judge(c, trials, status)); err != nil {
				t.Errorf("%v\n%s", err, c.YAML(setting))
			}
		})
	}
	t.Logf("%+v", score)
	r.check(score.Check())
}

// startLedger starts the cluster of package verdicts, and takes its checkpoint.
func (r *rig) startLedger() verdicts.Setting {
	r.Helper()
	files := r.tree(map[string]string{"bin/sh": "busybox"})
	r.check(gobuild.Static(r.Context(), "fermata/experiments/internal/verdicts/ledger", files+"/bin/ledger"))
	r.check(containers.Write(r.Context(), filepath.Join(r.Dir, "image"), v1.Config{}, files))
	r.must(nil, "up", "-f", r.writeForAll("cluster.yaml", fmt.Appendf(nil, `
name: trial
defaults: {accel: tcg, memory: 160MiB, cmdline: %q}
guests:
  - {name: server, container: {image: image, command: [ledger, serve]}}
  - {name: client, container: {image: image, command: [sh]}}
`, quickBoot)))
	r.wantOf("trial/client", "ledger await", 0, "^$")
	r.must(nil, "cp", r.writeForAll("check", []byte(verdicts.Script)), "trial/server:"+verdicts.ScriptPath)
	r.checkpoint()
	end := fmt.Appendf(nil, `kill -KILL $(grep -o '"pid": *[0-9]*' %s/nodes/*/state/guests/trial.server/state.json |
		head -n 1 | tr -cd 0-9)`, r.Dir)
	return verdicts.Setting{
		Fermata: r.Fermata, Checkpoint: r.checkpointIDs()[0], EndQEMU: "sh " + r.writeForAll("end-qemu", end),
	}
}
