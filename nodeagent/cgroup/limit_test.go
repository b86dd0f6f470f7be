package cgroup

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestMemoryLimit_IsTheLowestThatTheCallerDoesNotShare(t *testing.T) {
	for file, none := range map[string]string{"memory.max": "max", "memory.limit_in_bytes": "9223372036854771712"} {
		mount := t.TempDir()
		for dir, limit := range map[string]string{
			"box": "100", "box/agent": none, "box/free": none,
			"box/agent2": "3000", "box/agent2/step": "2000", "box/agent2/step/task": none,
		} {
			dir = filepath.Join(mount, dir)
			err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, file), []byte(limit+"\n"), 0o600))
			if err != nil {
				t.Fatal(err)
			}
		}
		in := func(dir string) []Group {
			return []Group{{Mount: mount, Dir: filepath.Join(mount, dir), Unified: file == "memory.max"}}
		}
		if bytes, limited := memoryLimit(in("box/agent2/step/task"), in("box/agent")); bytes != 2000 || !limited {
			t.Errorf("%s: the task may use %d bytes (%t), want 2000", file, bytes, limited)
		}
		if bytes, limited := memoryLimit(in("box/free"), in("box/agent")); limited {
			t.Errorf("%s: a group without a limit may use %d bytes", file, bytes)
		}
	}
}
