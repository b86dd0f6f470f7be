package given

import (
	"errors"
	"fmt"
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

func TestAddFiles_FollowsALinkBeforeItGoesUp(t *testing.T) {
	for dir, name := range map[string]string{"/mnt": "current/../common.in", "/mnt/current": "../common.in"} {
		top := t.TempDir()
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		must(os.MkdirAll(top+"/runs/case1", 0o700))
		must(os.Symlink("runs/case1", top+"/current"))
		with := func(content string, before Digests) Digests {
			must(os.WriteFile(top+"/runs/common.in", []byte(content), 0o600))
			d := Digests{}
			d.AddFiles([]string{"solve", name}, dir, []share.Bind{{Source: top, At: "/mnt"}}, before)
			return d
		}
		before := with("1", nil)
		if same, other := with("1", before).Changed(before), with("2", before).Changed(before); len(same) > 0 ||
			len(other) == 0 {
			t.Errorf("%s in %s: changed are %q without an edit, and %q with one", name, dir, same, other)
		}
	}
}

func TestPathsOf_DoesNotGoUpFromTheSourceOfABind(t *testing.T) {
	if got := pathsOf("../x", "/mnt", []share.Bind{{Source: t.TempDir(), At: "/mnt"}}); len(got) > 0 {
		t.Errorf("the guests cannot see %q", got)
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

// In the guests, such a link leads to the command's own output.
func TestAddFiles_LeavesOutLinksToOpenFiles(t *testing.T) {
	dir := t.TempDir()
	output, err := os.Create(t.TempDir() + "/out")
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	if err := errors.Join(os.Symlink(fmt.Sprint("/dev/fd/", output.Fd()), dir+"/stdout"), os.Symlink("stdout", dir+"/log"),
		os.Symlink(output.Name(), dir+"/plain"), os.Symlink("loop", dir+"/loop")); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]int{"stdout": 0, "log": 0, "loop": 0, "plain": 1} {
		d := Digests{}
		if d.AddFiles([]string{"solve", name}, dir, []share.Bind{{Source: dir, At: dir}}, nil); len(d) != want {
			t.Errorf("%s is noted as %q, want %d entries", name, d, want)
		}
	}
}
