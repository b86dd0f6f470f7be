package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"fermata/experiments/guests/quick"
	site "fermata/experiments/slurmsite"
)

// scriptSpec has a small guest whose home is on its disk. It takes the keys of its image.
const scriptSpec = `name: script
networks: [{name: lan, gateway: true}]
guests: [{name: g1, memory: 128MiB, cloud_init: {user_data: "#!/bin/sh\nmount --bind /data /root"}, %s}]
`

// submitScript submits a job that runs a line of the shell in one guest. name must differ between the scenarios.
func (t *trial) submitScript(name, line string, flags ...string) *job {
	return t.sbatch(site.Bob, t.scriptJob(name, line, flags...)...)
}

// scriptJob returns the arguments of sbatch for that job.
func (t *trial) scriptJob(name, line string, flags ...string) []string {
	files, image := filepath.Join(t.Home(site.Bob), name), quick.Image{Name: name}
	t.must(quick.Build(t.ctx, t.GuestDir, files, image))
	spec := t.write(site.Bob, fmt.Sprintf(scriptSpec, image.Guest(files)))
	args := append([]string{t.Sample("slurm/job.sh"), spec, "--dir", "/data/run"}, flags...)
	return append(args, "--", "sh", "-c", line)
}

var fetchLine = regexp.MustCompile(`in the same directory: (fermata slurm run .*)\n`)

// resultsLeft: a result cannot be copied. The job fails, and the command that it prints fetches the rest.
func resultsLeft(t *trial) {
	const script = "echo once >>left.log; echo field >/data/field; ln -s /data/field left.dat"
	j := t.submitScript("left", script, "--link-limit=1")
	j.ends("FAILED", -1)
	command := fetchLine.FindStringSubmatch(j.output())
	t.require(command != nil && strings.Contains(j.output(), "left behind: left.dat"), "the job has not named the rest")

	t.sbatch(site.Bob, "--wrap=exec "+strings.Replace(command[1], "--link-limit=1", "", 1)).ends("COMPLETED", 0)
	for name, want := range map[string]string{"left.log": "once\n", "left.dat": "field\n"} {
		got, err := os.ReadFile(filepath.Join(t.Home(site.Bob), name))
		t.require(string(got) == want, "%s has %q, want %q: %v", name, got, want, err)
	}
}

// guestResets: the guest resets under a silent script, and closes no connection. The job says so, and fails.
func guestResets(t *trial) {
	j := t.submitScript("resets", "sleep 3; sync; echo b >/proc/sysrq-trigger")
	j.ends("FAILED", -1)
	for _, want := range []string{"guest g1 has rebooted; if the script", "the script has vanished from guest g1"} {
		t.require(strings.Contains(j.output(), want), "the job has not said %q", want)
	}
}
