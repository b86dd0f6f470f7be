package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestReport_ShowsHowTheLogsEnd(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		logName:  "long ago\n" + strings.Repeat("stamp\n", walkLines) + "last step\n",
		"n1.log": "[WARN] the cause\n" + strings.Repeat("[DEBUG] detail\n", daemonLines),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r := newReport()
	r.Failures = []failure{{Logs: dir}}
	var out strings.Builder
	r.print(&out)
	for text, want := range map[string]bool{
		"walk.log: last step": true, "n1.log: [WARN] the cause": true, "long ago": false, "detail": false,
	} {
		if strings.Contains(out.String(), text) != want {
			t.Errorf("the report has %q: %t, want %t", text, !want, want)
		}
	}
}
