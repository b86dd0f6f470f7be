package container_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

// TestDoctor_NamesWhatContainersLack mends a site step by step.
func TestDoctor_NamesWhatContainersLack(t *testing.T) {
	mustrun.Need(t, mustrun.GuestImage, mustrun.Tools)
	dir := t.TempDir()
	fermata, settings := build(t, "fermata/cmd/fermata", dir), map[string]string{"kernel": dir + "/none"}
	for _, step := range []struct {
		want string
		mend func() error
	}{
		{"ok .*not set up.*another kernel", func() error { settings["cache"] = dir + "/cache"; return nil }},
		{"warn.*/none: no such file", func() error { settings["kernel"] = mustrun.GuestDir(t) + "/vmlinuz"; return nil }},
		{"warn.*fermata-init is neither", func() error {
			build(t, "fermata/cmd/fermata-init", dir)
			settings["busybox"] = "/bin/ls"
			return nil
		}},
		{"warn.*linked dynamically", func() error { delete(settings, "busybox"); return nil }},
		{"warn.*is missing", func() error {
			return errors.Join(os.Mkdir(dir+"/cache", 0o700), os.WriteFile(dir+"/agent.yaml", []byte("name: n1"), 0o600))
		}},
		{"warn.*may not read the cache", func() error {
			return os.WriteFile(dir+"/agent.yaml", []byte("allowed_paths: "+dir), 0o600)
		}},
		{"ok .*kernel [0-9].*, cache " + dir, func() error { return nil }},
	} {
		var file strings.Builder
		for key, value := range settings {
			fmt.Fprintf(&file, "%s: %s\n", key, value)
		}
		must(t, os.WriteFile(filepath.Join(dir, "containers.yaml"), []byte(file.String()), 0o600))
		const line = `said=$("$0" doctor --no-guest --dir "$1" 2>&1); echo "$said"; echo "$said" | grep -q "^containers *$2"`
		if said, err := exec.CommandContext(t.Context(), "sh", "-c", line, fermata, dir, step.want).Output(); err != nil {
			t.Fatalf("want %q:\n%s", step.want, said)
		} else if settings["cache"] == "" && !strings.Contains(string(said), "\ncontainers: to run containers") {
			t.Errorf("no remedy:\n%s", said)
		}
		must(t, step.mend())
	}
}
