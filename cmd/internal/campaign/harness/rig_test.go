package harness_test

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/container/site"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// rig is a lab, and images with the program sample.
type rig struct {
	lab    *labrun.Scratch
	images *imagetest.Layout
	sample []imagetest.Entry
}

func program(path, content string) imagetest.Entry {
	return imagetest.Entry{Header: tar.Header{Name: path, Mode: 0o755}, Content: content}
}

func newRig(t *testing.T) *rig {
	if mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Tools); testing.Short() {
		t.Skip("it boots guests")
	}
	dir := t.TempDir()
	build := exec.CommandContext(t.Context(), "go", "build", "-trimpath", "-ldflags=-s -w", "-o", dir,
		"fermata/cmd/fermata", "fermata/cmd/fermata-init", "fermata/cmd/internal/campaign/harness/sample")
	build.Env, build.Stderr = append(os.Environ(), "CGO_ENABLED=0"), t.Output()
	imagetest.Must(t, build.Run())
	sample, err := os.ReadFile(filepath.Join(dir, "sample"))
	imagetest.Must(t, err)
	r := &rig{images: imagetest.NewLayout(t)}
	r.sample = append(imagetest.Layer("serve->sample idle->sample violate->sample"), program("sample", string(sample)))
	r.lab, err = labrun.NewScratchOf(t.Context(), "", "harness", 1, func(l *labrun.Lab) {
		l.Fermata = filepath.Join(dir, "fermata")
		l.Env = []string{site.EnvKernel + "=" + filepath.Join(mustrun.GuestDir(t), "vmlinuz")}
	})
	imagetest.Must(t, err)
	t.Cleanup(func() { imagetest.Must(t, r.lab.End()) })
	return r
}

// image returns the name of a new one. Each test command is NAME=SCRIPT, or only a name for the program sample.
func (r *rig) image(tag string, commands ...string) string {
	var layer []imagetest.Entry
	for _, c := range commands {
		if path, script, is := strings.Cut("opt/antithesis/test/v1/"+c, "="); is {
			layer = append(layer, program(path, "#!/bin/sh\n"+script+"\n"))
		} else {
			layer = append(layer, imagetest.Layer(path+"->/sample")...)
		}
	}
	r.images.Add(tag, r.sample, layer)
	return "oci:" + r.images.Dir + ":" + tag
}

// results are those of a campaign.
type results struct {
	outcome.Campaign
	status int
	said   string
	trials []outcome.Trial
}

func (r *rig) campaign(t *testing.T, verb, text string, flags ...string) (got results) {
	t.Helper()
	file, out := filepath.Join(t.TempDir(), "counter.yaml"), filepath.Join(t.TempDir(), "out")
	imagetest.Must(t, os.WriteFile(file, []byte(text), 0o600))
	var said strings.Builder
	cmd := exec.CommandContext(t.Context(), r.lab.Fermata,
		append([]string{"--lab", r.lab.Dir, "campaign", verb, file, "--out", out}, flags...)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), r.lab.Env...), &said, &said
	if err := cmd.Run(); cmd.ProcessState == nil {
		t.Fatal(err)
	}
	got.status, got.said = cmd.ProcessState.ExitCode(), said.String()
	t.Log(got.said)
	summary, err := os.ReadFile(filepath.Join(out, "campaign.json"))
	if errors.Is(err, os.ErrNotExist) {
		return got
	}
	trials, err := os.ReadFile(filepath.Join(out, "trials.jsonl"))
	imagetest.Must(t, errors.Join(err, json.Unmarshal(summary, &got.Campaign)))
	for line := range strings.Lines(string(trials)) {
		var trial outcome.Trial
		imagetest.Must(t, json.Unmarshal([]byte(line), &trial))
		got.trials = append(got.trials, trial)
	}
	return got
}

// want compares the verdict and the reason of each trial with a pattern.
func (r results) want(t *testing.T, status int, patterns ...string) {
	t.Helper()
	if r.status != status || len(r.trials) != len(patterns) {
		t.Fatalf("status %d after %d trials, want %d after %d", r.status, len(r.trials), status, len(patterns))
	}
	for i, trial := range r.trials {
		if got := string(trial.Verdict) + " " + trial.Reason; !regexp.MustCompile("^" + patterns[i]).MatchString(got) {
			t.Errorf("%s: %s, want %s\n%+v", trial.Name, got, patterns[i], trial.Timeline)
		}
	}
}
