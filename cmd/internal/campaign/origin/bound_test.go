package origin

import (
	"os/exec"
	"slices"
	"testing"

	"fermata/cmd/internal/container/imagetest"
	"fermata/coordinator/spec"
)

func TestCompare_NoticesBoundFiles(t *testing.T) {
	for change, want := range map[string]bool{
		"echo 2 >d/a": true, "touch d/b": true, "rm d/a": true, "chmod +x d/a": true, "ln -sf b link": true,
		"rm -r ../new": true, "touch d/a junit.xml .coverage": false,
		"mkdir out __pycache__; touch out/trials.jsonl __pycache__/a": false,
	} {
		dir := t.TempDir()
		run := func(script string) {
			imagetest.Must(t, exec.CommandContext(t.Context(), "sh", "-ec", `cd "$0"; `+script, dir).Run())
		}
		run("mkdir -p old/d; echo 1 >old/d/a; ln -s d/a old/link")
		c := &spec.Container{Image: dir + "/image", Mounts: []spec.Mount{{Type: spec.MountBind, Source: dir + "/old"}}}
		marks := OfGuests(t.Context(), nil, &spec.Spec{Guests: []spec.Guest{{Container: c}}})
		run("mv old new")
		marks = marks.Move(dir+"/old", dir+"/new")
		run("cd new; " + change)
		if changed, _ := marks.Compare(t.Context(), nil); slices.Contains(changed, bound+dir+"/new") != want {
			t.Errorf("after %s, %q has changed", change, changed)
		}
	}
}
