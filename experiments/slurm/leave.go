package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	site "fermata/experiments/slurmsite"
)

var countLine = regexp.MustCompile(`(?m)^count \d+\n`)

// nodeLeaves: the only node of a job leaves while its script runs. Slurm does not know of the cordon, so the next
// attempt begins on that node, and has to wait for its return.
func nodeLeaves(t *trial) {
	const node, counts = "n2", 80
	script := fmt.Sprintf("for i in $(seq %d); do echo count $i | tee -a counted; %s; done", counts, stepPause)
	j := t.sbatch(site.Bob, append([]string{"--nodelist=" + node}, t.scriptJob("leaves", script)...)...)
	j.awaitText("count 3\n")

	comeBack := func() { t.run(node, site.Root, "fermata", "node", "return") }
	defer comeBack()
	said := t.run(node, site.Root, "fermata", "node", "leave", "--within=5m", "--yes", "-o", "json")
	var report struct {
		Clusters []struct {
			CheckpointID string `json:"checkpoint_id"`
			Final        bool   `json:"final"`
		} `json:"clusters"`
	}
	t.must(json.Unmarshal([]byte(said), &report))
	t.require(len(report.Clusters) == 1 && report.Clusters[0].Final, "no final checkpoint of the job: %s", said)
	saved := report.Clusters[0].CheckpointID
	for _, text := range []string{"the guests were saved as " + saved, "requeueing the job", "cordoned"} {
		j.awaitText(text)
	}
	t.require(!strings.Contains(j.output(), "restarted"), "the job has gone on although its node has left")
	t.require(len(countLine.FindAllString(j.output(), -1)) < counts, "the script had ended before the node left")
	comeBack()
	j.awaitText("restarted " + saved)
	j.ends("COMPLETED", 0)

	var want strings.Builder
	for i := range counts {
		fmt.Fprintln(&want, "count", i+1)
	}
	shown := strings.Join(countLine.FindAllString(j.output(), -1), "")
	t.require(shown == want.String(), "the job has not shown each line of the script once")
	got, err := os.ReadFile(filepath.Join(t.Home(site.Bob), "counted"))
	t.require(string(got) == want.String(), "the result has %q: %v", got, err)
}
