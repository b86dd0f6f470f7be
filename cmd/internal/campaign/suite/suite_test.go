package suite_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/cmd/internal/campaign/suite"
	"fermata/protocol/mustrun"
)

func project(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "my project")
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

var marks = map[suite.Cause]string{suite.Assertion: "!", suite.Outage: "-", suite.Unclear: "?", suite.Mixed: "?-"}

// report runs a command, and sums its report up. A mark follows each failed test, and stands for its cause.
func report(t *testing.T, dir, command string, alone bool) string {
	run := suite.Run{Command: command, Dir: dir, JUnit: filepath.Join(t.TempDir(), "it's here.xml"), Alone: alone}
	cmd := exec.CommandContext(t.Context(), "sh", "-c", command)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), run.Begin()...)
	output, _ := cmd.CombinedOutput()
	r := run.End(cmd.ProcessState.ExitCode(), string(output))
	said := fmt.Sprint(r.Ran, " ran")
	for _, f := range r.Failures {
		said += ", " + f.Test + marks[f.Cause]
	}
	return said + ". " + r.Problem
}

const tests = `import pytest
@pytest.fixture
def ready(): assert False
@pytest.fixture
def audit():
    yield
    assert 1 == 2
def test_good(): pass
def test_bare(): assert [] == [1]
def test_told(): assert False, "lost"
def test_fail(): pytest.fail("lost")
def test_down(): raise ConnectionError()
def test_own(): raise ConnectionError("AssertionError")
def test_early(ready): pass
def test_late(audit): pass
def test_skip(): pytest.skip("no server")
`

func TestRun_OfPytest(t *testing.T) {
	mustrun.Need(t, mustrun.Python)
	dir := project(t, map[string]string{"t.py": tests, "bad.py": "import absent"})
	for args, want := range map[string]string{
		"t.py | cat": "8 ran, t.test_bare!, t.test_told!, t.test_fail!, t.test_down-, t.test_own?-, " +
			"t.test_early?, t.test_late!. ",

		"t.py -k 'good or told' --junitxml=out/own.xml": "2 ran, t.test_told!. ",

		"t.py -k skip":   "0 ran. no tests ran",
		"t.py -k absent": "0 ran. no tests ran",
		"--no-such-flag": "0 ran. pytest could not run the tests; exit status 4",
		"bad.py":         "0 ran. the tests of bad could not be loaded: ModuleNotFoundError: No module named 'absent'",
	} {
		if got := report(t, dir, "/usr/bin/python3 -m pytest "+args, true); got != want {
			t.Errorf("pytest %s: %q, want %q", args, got, want)
		}
	}
}

func TestRun_CleanUpHidesNoFinding(t *testing.T) {
	mustrun.Need(t, mustrun.Python)
	dir := project(t, map[string]string{"t.py": `import redis
def test_down(): redis.Redis("127.0.0.76", ` + troubledServer(t, nil) + `).ping()
def test_asserts():
    try: assert 1 == 2
    finally: test_down()
def test_raises():
    try: raise KeyError(7)
    finally: test_down()
def test_wraps(): raise redis.TimeoutError() from KeyError(7)
def test_lines(): raise OSError("connection refused\nand the order is gone")
`})
	const want = "5 ran, t.test_down-, t.test_asserts?-, t.test_raises?-, t.test_wraps?-, t.test_lines?-. "
	for _, style := range []string{"auto", "native"} {
		if got := report(t, dir, "/usr/bin/python3 -m pytest t.py --tb="+style, true); got != want {
			t.Errorf("--tb=%s: %q, want %q", style, got, want)
		}
	}
}

func TestRun_OfOtherCommands(t *testing.T) {
	const surefire = "\uFEFF" + `<?xml version="1.0" encoding="ISO-8859-1"?><testsuite>
<testcase classname="A" name="a"><failure type="org.opentest4j.AssertionFailedError">` + "\x1b[0m" + `
</failure></testcase>
<testcase classname="A" name="b"><error type="java.net.ConnectException"/></testcase></testsuite>`
	const ofNode = `<testcase name="n"><failure type="testCodeFailure" message="fetch failed"/></testcase>`
	for _, c := range []struct {
		command, want string
		alone         bool
	}{
		{"echo '<coverage/>' >coverage.xml", "0 ran. ", true},
		{"exit 3", "0 ran, ?. ", true},
		{"echo Lost connection: unexpected EOF; false", "0 ran, -. ", true},
		{"echo http.client.IncompleteRead: 0 bytes read, 10 more expected; false", "0 ran, -. ", true},
		{"echo 20 writes lost after reconnecting; false", "0 ran, ?-. ", true},
		{"echo AssertionError: lost; false", "0 ran, !. ", true},
		{"mkdir -p a/b; cp old.xml a/b", "2 ran, A.a!, A.b-. ", true},
		{`cp old.xml "$FERMATA_JUNIT"`, "2 ran, A.a!, A.b-. ", false},
		{`mkdir "$FERMATA_JUNIT"; cp old.xml "$FERMATA_JUNIT"`, "2 ran, A.a!, A.b-. ", false},
		{"echo '<testsuites><testsuite>" + ofNode + "</testsuite>" + ofNode + "</testsuites>' >n.xml",
			"2 ran, n?-, n-. ", true},
		{"echo '<testsuites>" + ofNode + "</testsuites>' >n.xml; echo AssertionError", "1 ran, n?-. ", true},
		{"cp old.xml new.xml", "0 ran. trials side by side", false},
		{"head -n 2 old.xml >new.xml", "0 ran. read ", true},
	} {
		got := report(t, project(t, map[string]string{"old.xml": surefire}), c.command, c.alone)
		if !strings.HasPrefix(got, c.want) || strings.HasSuffix(c.want, ". ") && got != c.want {
			t.Errorf("%s: %q, want %q", c.command, got, c.want)
		}
	}
}

func TestSources(t *testing.T) {
	dir := project(t, map[string]string{
		"tests/a.py": "", "ledger.txt": "", "env/pyvenv.cfg": "", "env/b.py": "", ".tox/c.py": "", "htmlcov/d.js": "",
	})
	if got := suite.Sources(dir); !slices.Equal(got, []string{dir + "/tests/a.py"}) {
		t.Errorf("sources %q", got)
	}
}

func TestRun_OfGoTest(t *testing.T) {
	mustrun.Need(t, mustrun.Tools)
	dir := project(t, map[string]string{"go.mod": "module m\n", "reconnect_test.go": `package m
import "testing"
func TestGood(t *testing.T) { t.Log("fine") }
func TestDown(t *testing.T) { t.Run("part", func(t *testing.T) { t.Fatal("connection refused") }) }
func TestLost(t *testing.T) { t.Log("timeout; trying again"); t.Error("20 writes are lost") }
func TestBoth(t *testing.T) { t.Error("20 writes are lost"); t.Log("close: broken pipe") }
func TestSkip(t *testing.T) { t.Skip() }
`, "z/z_test.go": `package z
import "testing"
func TestBoth(t *testing.T) { t.Log("fine") }
`, "_more/m_test.go": `package m
import ("log"; "testing")
func TestDown(t *testing.T) { t.Fatal("connection refused") }
func TestExit(t *testing.T) { log.Fatal("20 writes are lost") }
func TestLogs(t *testing.T) {
	t.Log("begun")
	t.Run("part", func(t *testing.T) { defer t.Log("cleaning up"); TestDown(t) })
}
`})
	for args, want := range map[string]string{
		"":             "4 ran, TestDown/part-, TestLost?, TestBoth?-. ",
		"-v | cat":     "6 ran, TestDown/part-, TestLost?, TestBoth?-. ",
		"-v -run Skip": "0 ran. no tests ran",
		"-run Typo":    "0 ran. no tests ran",

		"./_more -v -run 'Down|Exit'": "3 ran, TestDown/part-, TestDown-, ?-. ",
		"./_more -run Exit | cat":     "0 ran, ?. ",
		"./_more -run Logs":           "2 ran, TestLogs?-, TestLogs/part?-. ",
	} {
		if got := report(t, dir, "go test -vet=off ./... "+args, true); got != want {
			t.Errorf("go test %s: %q, want %q", args, got, want)
		}
	}
}
