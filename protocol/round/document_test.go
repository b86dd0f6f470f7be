package round_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/round"
)

// TestProtocolDocument checks that PROTOCOL.md names every step, invariant, call and error.
func TestProtocolDocument(t *testing.T) {
	doc := read(t, "../PROTOCOL.md")
	for _, s := range round.Steps() {
		if !strings.Contains(doc, fmt.Sprintf("| `%s` |", s)) {
			t.Errorf("step %q is not in the table of steps", s)
		}
	}
	for i := 1; i <= 19; i++ {
		if !strings.Contains(doc, fmt.Sprintf("- **I%d** ", i)) {
			t.Errorf("invariant I%d is not listed", i)
		}
	}
	proto := read(t, "../api/fermata.proto")
	for c := round.CallPrepare; c <= round.CallFinish; c++ {
		rpc := c.String() + "Round"
		if !strings.Contains(doc, "| `"+rpc+"` |") || !strings.Contains(proto, "rpc "+rpc+"(") {
			t.Errorf("call %s: %s is missing in PROTOCOL.md or in fermata.proto", c, rpc)
		}
	}
	for _, err := range []string{"ErrFenced", "ErrStaleEpoch", "ErrBusy", "ErrOutOfOrder", "ErrContradiction", "ErrNotMember", "ErrInvalid"} {
		if !strings.Contains(doc, "`"+err+"`") {
			t.Errorf("%s is missing in PROTOCOL.md", err)
		}
	}
}

// TestProtocolDocument_Stories checks that each story begins by saying what fails and what must
// happen, because PROTOCOL.md sends its readers there.
func TestProtocolDocument_Stories(t *testing.T) {
	stories, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(stories) == 0 {
		t.Fatalf("found %d stories: %v", len(stories), err)
	}
	for _, path := range stories {
		if !strings.HasPrefix(read(t, path), "# ") {
			t.Errorf("story %s does not begin with a description", path)
		}
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
