package given

import (
	"os"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/share"
	"fermata/cmd/internal/surroundings"
)

func TestAddVariables_LeavesOutOnlyThoseOfTheTerminal(t *testing.T) {
	for name, counts := range map[string]bool{
		"TERM": false, "TERM_PROGRAM_VERSION": false, "WINDOWID": false, "WT_SESSION": false, "KDE_SESSION_UID": false,
		"TERMS": true, "TERMINATION_TIME": true, "TERMINAL_VELOCITY": true, "WINDOW_SIZE": true, "WT_SEQ": true,
		"KDE_BANDWIDTH": true,
	} {
		d := Digests{}
		if d.AddVariables(surroundings.Variables{name: "1"}); len(d) == 1 != counts {
			t.Errorf("%s is noted as %q", name, d)
		}
	}
}

func TestNamedFiles_FollowsTheBinds(t *testing.T) {
	binds := []share.Bind{
		{Source: "/home/u", At: "/home/u"}, {Source: "/data/case", At: "/mnt"}, {Source: "/data/in.dat", At: "/in"},
	}
	for line, want := range map[string]string{
		"./job.sh":                     "/home/u/sub/job.sh",
		"sh|../my job.sh":              "/home/u/my job.sh",
		"/mnt/job.sh":                  "/data/case/job.sh",
		"solve|--input=case.dat":       "/home/u/sub/case.dat",
		"sh|-c|./a; ./solve <'/mnt/x'": "/data/case/x",
		"true":                         "/data/in.dat",
	} {
		if got := namedFiles(strings.Split(line, "|"), "/home/u/sub", binds); !slices.Contains(got, want) {
			t.Errorf("%s: %q lacks %s", line, got, want)
		}
	}
}

// They lead elsewhere in each run.
func TestTargetOf_LeavesOutLinksToOpenFiles(t *testing.T) {
	for _, target := range []string{"/proc/self/fd/1", "/dev/fd/1"} {
		link := t.TempDir() + "/log"
		if err := os.Symlink(target, link); err != nil {
			t.Fatal(err)
		}
		if got := targetOf(link); got != "" {
			t.Errorf("a link to %s is noted as %s", target, got)
		}
	}
}
