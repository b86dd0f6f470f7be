package lab

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestLauncher_StartsAProcessOnEachNodeOfTheJob(t *testing.T) {
	l := layoutOf(filepath.Join(t.TempDir(), "a lab"))
	for node, job := range map[string]string{"n1": "8", "n2": "7", "n3": "7"} {
		dir := filepath.Join(l.node(node), "jobs", job)
		must(t, os.MkdirAll(dir, 0o755))
		must(t, os.WriteFile(filepath.Join(dir, "admission.json"), nil, 0o644))
	}
	must(t, l.writeLauncher(3))
	own := filepath.Join(l.node("n2"), "jobs")
	cmd := exec.Command("sh", filepath.Join(l.dir, "launcher"),
		"sh", "-c", `cd "$1/.." && echo "${PWD##*/}:$2:$3"`, "anchor", own, "7", "5")
	cmd.Env = append(os.Environ(), "FERMATA_JOBS_DIR="+own)
	out, err := cmd.CombinedOutput()
	got := slices.Sorted(strings.FieldsSeq(string(out)))
	if err != nil || !slices.Equal(got, []string{"n2:7:5", "n3:7:5"}) {
		t.Errorf("%s, %v", out, err)
	}
}
