package doctor

import (
	"os"
	"testing"

	"fermata/protocol/mustrun"
)

// TestTryUnshare_LeavesTheProcessAlone tries often, because the runtime decides which thread runs a goroutine.
func TestTryUnshare_LeavesTheProcessAlone(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS)
	for range 200 {
		if err := tryUnshare(); err != nil {
			t.Fatal(err)
		}
	}
	ofProcess, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	if ofThread, err := os.Readlink("/proc/thread-self/ns/net"); err != nil || ofThread != ofProcess {
		t.Errorf("the process is in %s, and its threads are in %s (%v)", ofProcess, ofThread, err)
	}
}
