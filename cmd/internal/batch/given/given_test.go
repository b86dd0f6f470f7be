package given

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"fermata/cmd/internal/share"
	"fermata/cmd/internal/surroundings"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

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
		must(t, os.MkdirAll(top+"/runs/case1", 0o700))
		must(t, os.Symlink("runs/case1", top+"/current"))
		with := func(content string, before Digests) Digests {
			must(t, os.WriteFile(top+"/runs/common.in", []byte(content), 0o600))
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

// The next run is another process.
func TestTargetOf_NamesFilesOfProcWithoutItsProcess(t *testing.T) {
	for target, want := range map[string]string{
		"/proc/meminfo": "/proc/meminfo", "/proc/self/mounts": "/proc/self/mounts", "/proc/net": "/proc/self/net",
		"/proc/self": "/proc/self",
	} {
		link := t.TempDir() + "/link"
		must(t, os.Symlink(target, link))
		if got := targetOf(link); got != want {
			t.Errorf("a link to %s is noted as %q", target, got)
		}
	}
	d := Digests{}
	if d.AddBinds([]share.Bind{{Source: "/proc/mounts", At: "/m"}}, "/"); d["the binds"] != `["/proc/self/mounts"]` {
		t.Errorf("a bind is noted as %q", d)
	}
}

// In the guests, a link to descriptor 1 or 2 leads to the command's own output, which grows.
func TestAddFiles_ComparesOpenFilesExceptTheOutput(t *testing.T) {
	dir := t.TempDir()
	file, err := os.Create(t.TempDir() + "/out")
	must(t, err)
	defer file.Close()
	holder := exec.CommandContext(t.Context(), "sleep", "600")
	holder.Stdin, holder.Stdout, holder.Stderr, holder.ExtraFiles = file, file, file, []*os.File{file}
	must(t, holder.Start())
	t.Cleanup(func() { _ = holder.Wait() }) // it is killed
	fd := fmt.Sprintf("/proc/%d/fd/", holder.Process.Pid)
	for name, target := range map[string]string{
		"in": fd + "0", "out": fd + "1", "err": fd + "2", "extra": fd + "3", "log": "out", "moved": fd + "1", "loop": "loop",
		"removed": fd + "1", "thread": fmt.Sprintf("/proc/%d/task/%[1]d/fd/1", holder.Process.Pid),
		"info": fmt.Sprintf("/proc/%d/fdinfo/3", holder.Process.Pid),
	} {
		must(t, os.Symlink(target, dir+"/"+name))
	}
	command := strings.Fields("in out err extra log moved loop removed thread info")
	binds := []share.Bind{{Source: dir, At: dir}}
	before, after := Digests{}, Digests{}
	before.AddFiles(command, dir, binds, nil)
	_, err = file.WriteString("more")
	must(t, errors.Join(err, os.Remove(dir+"/moved"), os.Symlink("result", dir+"/moved"), os.Remove(dir+"/removed")))
	after.AddFiles(command, dir, binds, before)
	changed := after.Changed(before)
	for _, name := range command {
		got := slices.Contains(changed, strconv.Quote(Resolved(dir)+"/"+name))
		if want := name == "in" || name == "extra" || name == "moved"; got != want {
			t.Errorf("%s has changed: %t, want %t", name, got, want)
		}
	}
}

// The next run is another process.
func TestAddFiles_NamesItsOwnDescriptorWithoutItsProcess(t *testing.T) {
	file, err := os.Create(t.TempDir() + "/data")
	must(t, err)
	defer file.Close()
	d := Digests{}
	d.AddFiles(nil, "/", []share.Bind{{Source: fmt.Sprint("/dev/fd/", file.Fd()), At: "/in"}}, nil)
	if len(d) != 1 || d[fmt.Sprintf(`"/proc/self/fd/%d"`, file.Fd())] == "" {
		t.Errorf("it is noted as %q", d)
	}
}
