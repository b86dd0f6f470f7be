package transcript

import (
	"os"
	"testing"
)

// Linux reports a late error only once, but it may concern both streams that share the file.
func TestFlush_FailsForEachStreamOfADestination(t *testing.T) {
	good, err := os.Create(t.TempDir() + "/out")
	if err != nil {
		t.Fatal(err)
	}
	defer good.Close()
	stdout := To(good)
	stderr := stdout
	stdout.file = os.NewFile(1<<30, "no such descriptor")
	if first, second := stdout.flush(), stderr.flush(); first == nil || second == nil {
		t.Errorf("the flushes have returned %v and %v", first, second)
	}
}
