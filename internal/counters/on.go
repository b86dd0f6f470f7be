//go:build counters

package counters

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"runtime/coverage"
	"sync"
	"time"
)

// interval is the time whose counts a SIGKILL can take away.
const interval = 200 * time.Millisecond

var saved struct {
	sync.Mutex
	path string // of this program's one file
}

// Keep saves the counters several times a second, for the rest of the process's life.
func Keep() {
	go func() {
		for range time.Tick(interval) {
			Save()
		}
	}()
}

// Save saves them now, in GOCOVERDIR. A failure only lowers the coverage that is reported.
func Save() {
	saved.Lock()
	defer saved.Unlock()
	var data bytes.Buffer
	dir := os.Getenv("GOCOVERDIR")
	if dir == "" || coverage.WriteCounters(&data) != nil {
		return
	}
	if saved.path == "" { // the name and the header are described in Go's internal/coverage/defs.go
		saved.path = filepath.Join(dir,
			fmt.Sprintf("covcounters.%x.%d.%d", data.Bytes()[8:24], os.Getpid(), time.Now().UnixNano()))
	}
	if draft := filepath.Join(dir, "."+filepath.Base(saved.path)); os.WriteFile(draft, data.Bytes(), 0o644) == nil {
		_ = os.Rename(draft, saved.path)
	}
}
