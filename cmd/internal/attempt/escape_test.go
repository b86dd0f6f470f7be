package attempt

import (
	"strings"
	"testing"
)

func TestConsole_KeepsEscapeSequencesOnlyOnRequest(t *testing.T) {
	const line = "\x1b]0;title\a[\x1b[32mOK\x1b[0m]\n"
	for raw, want := range map[bool]string{false: "[OK]\n", true: line} {
		var out strings.Builder
		c := &console{watcher: newWatcher(Config{Console: &out, RawConsole: raw}, "c")}
		if c.add([]byte(line)); out.String() != want {
			t.Errorf("raw %v: got %q, want %q", raw, out.String(), want)
		}
	}
}
