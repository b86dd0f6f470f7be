package site_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/coordinator/site"
	"fermata/protocol/wait/waittest"
)

func TestRun_KillsWhatTakesTooLong(t *testing.T) {
	pidFile := filepath.Join(t.TempDir(), "pid")
	c := site.Command{Args: []string{"/bin/sh", "-c", `sleep 1000 & echo $! >"$1"; yes | head -c 100000; echo stuck; wait`, "secret"}, Timeout: time.Second}
	err := c.Run(t.Context(), nil, pidFile)
	if err == nil || !strings.Contains(err.Error(), "within 1s") || !strings.HasSuffix(err.Error(), "stuck") || len(err.Error()) > 1000 || strings.Contains(err.Error(), "secret") {
		t.Errorf("%v; want the time limit and the end of the output, but no argument", err)
	}
	pid, err := os.ReadFile(pidFile)
	if err != nil {
		t.Fatal(err)
	}
	waittest.Until(t, 20*time.Second, "its child has ended", func() bool {
		stat, err := os.ReadFile("/proc/" + strings.TrimSpace(string(pid)) + "/stat")
		return err != nil || strings.Contains(string(stat), ") Z")
	})
}
